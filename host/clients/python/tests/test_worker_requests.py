"""Counts a worker's requests: pushed work, journals in leases, and results that join writes."""

import asyncio
import unittest
from unittest import mock

import test_workflows
from spying import spy_on_requests
from test_merging import Case, problem
from test_waits import stream
from waiting import WAIT

from quorate import ConflictError
from quorate._attempts import Attempts
from quorate._journal_writes import WriteQueue
from quorate._push import PushPeriod, Receiver
from quorate._reports import Reports

WRITTEN = {"entries": [], "more": False, "suspended": False}


def setUpModule():
    unittest.enterModuleContext(test_workflows.cluster)


def work(**lists):
    return {"leases": [], "calls": [], "cancelled": []} | lists


class Pushes(Case):
    def exchange(self):
        self.accepted = []
        receiver = Receiver(self.client._http)
        return asyncio.create_task(receiver.exchange("/", {"wait_ms": 5000}, self.accepted.append))

    async def test_one_response_carries_many_batches(self):
        exchange = self.exchange()
        batches = [work(cancelled=["a"]), work(cancelled=["b" * 1_000_000])]
        events = [("work", batch) for batch in batches]
        stream(request := await self.next(), ("newer", {}), *events, ("end", {"open_ms": 0}))
        await exchange
        self.assertEqual(request.http.headers["quorate-push-ms"], "100")
        self.assertEqual(self.accepted, batches)

    async def test_broken_stream_is_repeated_only_before_its_first_work(self):
        for fault in ([], [("problem", problem("conflict"))], [("work", {})]):
            exchange = self.exchange()
            stream(first := await self.next(), *fault)
            stream(repeat := await self.next(), ("work", work()), *fault)
            await asyncio.wait_for(exchange, WAIT)
            self.assertNotEqual(first.node, repeat.node)
            self.assertEqual(self.accepted, [work()])

    def test_buffering_causes_ever_longer_polling(self):
        period = PushPeriod()
        now = 0
        for polling in (1, 4, 16, 64, 256, 600, 600):
            period.on_end(0.1, 0.001, now)
            now += polling
            self.assertEqual([period.at(now - 0.1), period.at(now)], [0, 0.1])

        period.on_end(0.1, 0.09, now)
        period.on_end(0.01, 0, now)
        self.assertEqual(period.at(now), 0.5)
        period.on_end(0.5, 0, now)
        self.assertEqual([period.at(now), period.at(now + 1)], [0, 0.1])


class SharedExchanges(Case):
    async def asyncSetUp(self):
        await super().asyncSetUp()
        self.enterContext(mock.patch("quorate._journal_writes._HOLD_BACK", WAIT))
        self.writes = WriteQueue(self.client._http, asyncio.get_running_loop())
        self.reports = Reports(self.client._http, {"id": 7, "incarnation": 2}, self.writes)

    async def write_and_complete(self):
        self.writes.write({"task": "t0"}, 1)
        lone = await self.next()
        write = self.writes.write({"task": "t1"}, 1)
        callers = asyncio.gather(write, self.reports.complete("t2", 2, {}, {"state": {}}))
        lone.answer(WRITTEN)
        return callers

    async def test_result_shares_the_request_of_a_write(self):
        callers = await self.write_and_complete()
        shared = await self.next()
        shared.answer({"writes": [{"written": WRITTEN}], "results": [{"accepted": True}]})
        self.assertEqual(await callers, [WRITTEN, None])
        self.assertEqual(shared.body["writes"], [{"task": "t1"}])
        self.assertEqual(shared.body["results"], [{"task": "t2", "token": 2, "result": {}}])
        self.assertEqual(shared.body["effects"], [{"task": "t2", "token": 2, "state": {}}])

    async def test_refused_result_gets_its_own_error(self):
        callers = await self.write_and_complete()
        receipt = {"accepted": False, "problem": problem("conflict")}
        (await self.next()).answer({"writes": [{"written": WRITTEN}], "results": [receipt]})
        (await self.next()).refuse("conflict")
        with self.assertRaises(ConflictError):
            await callers

    async def test_items_of_a_refused_exchange_take_their_own_routes(self):
        callers = await self.write_and_complete()
        (await self.next()).refuse("invalid")

        singles = {one.http.path: one for one in [await self.next(), await self.next()]}
        singles["/v1/tasks/t1/journal"].answer(WRITTEN)
        singles["/v1/tasks/t2/complete"].answer(None, 204)
        self.assertEqual(await callers, [WRITTEN, None])


class RealCluster(test_workflows.Case):
    def test_lone_workflow_takes_five_requests(self):
        self.enterContext(mock.patch("quorate._tasks._SUBMISSION_HOLD", 60))

        def steps(job):
            return [job.step(f"step/{number}", int, number) for number in range(3)]

        self.serve(steps)
        sent = spy_on_requests(self)
        result = self.client.run("steps", heartbeat_timeout=WAIT)
        self.assertEqual(result.json(), [0, 1, 2])

        # The number of exchanges and renewals depends on the time that has passed.
        routes = [f"{one.method} {one.path.rpartition('/')[2]}" for one in sent]
        counted = [one for one in routes if not one.endswith(("exchange", "renew"))]
        self.assertEqual(counted, ["POST tasks", *["POST journal"] * 3, "POST complete"])

    def test_wake_up_reads_no_journal(self):
        def waking(job):
            job.step("once", self.note, "once")
            return job.signal("go").text

        id = self.start(waking)
        self.suspended(id, "go")
        sent = spy_on_requests(self)
        self.client.signal(id, "go", "awake")
        self.assertEqual((self.result(id).text, self.ran), ("awake", ["once"]))
        self.assertEqual([one.path for one in sent if one.method == "GET"], [])

    def test_lease_that_arrives_again_repeats_no_step(self):
        refusals = [ConflictError("refused", "conflict")]
        complete = Attempts._complete

        async def refuse_first(*arguments):
            if refusals:
                raise refusals.pop()
            return await complete(*arguments)

        def repeated(job):
            job.step("once", self.note, "once")
            return job.attempt

        self.enterContext(mock.patch.object(Attempts, "_complete", refuse_first))
        self.assertEqual(self.result(self.start(repeated)).json(), 1)
        self.assertEqual((refusals, self.ran), ([], ["once"]))
