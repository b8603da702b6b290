"""A refused renewal is worth a line in the log only if the worker did not end the lease itself."""

import asyncio
import logging
from contextlib import suppress
from unittest import mock

from leasing import Leasing
from waiting import WAIT

from quorate import ConflictError

# Short, so that the renewals come soon. The link refuses one only when the test says so.
TERM_MS = 30


class RefusedRenewals(Leasing):
    async def asyncSetUp(self):
        self.enterContext(mock.patch("quorate._renewals._REPORT_WAIT", WAIT, create=True))
        # A slow machine must not count as a blocked worker.
        self.enterContext(mock.patch("quorate._stalls._TICK", WAIT))
        self.logs = self.enterContext(self.assertLogs("quorate", logging.INFO))
        logging.getLogger("quorate").info("start")
        self.refused = asyncio.Event()

    async def run_to_end(self):
        async def renew(task, token, timeout):
            if token != self.link.token:
                self.refused.set()
                raise ConflictError("stale token", "conflict")

        self.link.live.renew = renew
        job = self.lease(TERM_MS)
        await asyncio.wait([job], timeout=WAIT)
        self.assertTrue(job.done() and self.refused.is_set())
        return job

    def logged(self):
        return [record.getMessage() for record in self.logs.records[1:]]

    async def answer_late(self, *report):
        self.link.token = None
        await self.refused.wait()

    async def test_completion_that_is_answered_after_the_refusal(self):
        async def work(job):
            return "done"

        self.serve(work)
        self.reports.complete = self.answer_late
        job = await self.run_to_end()
        self.assertEqual(self.logged(), [])
        self.assertTrue(job.result())

    async def test_completion_that_is_refused_too(self):
        async def work(job):
            return "done"

        async def refuse(*report):
            await self.answer_late()
            raise ConflictError("stale token", "conflict")

        self.serve(work)
        self.reports.complete = refuse
        await self.run_to_end()
        self.assertEqual(self.logged(), ["the outcome of task t1 was not recorded: stale token"])

    async def test_suspension_whose_answer_is_lost(self):
        async def work(job):
            await job.sleep("nap", "1d")

        async def never_answer(body, size):
            await write(body, size)
            await asyncio.Future()

        self.serve(work)
        write = self.link.write
        self.link.write = never_answer
        job = await self.run_to_end()
        self.assertEqual((self.logged(), job.cancelled()), ([], True))

    async def test_suspended_handler_that_is_slow_to_unwind(self):
        async def work(job):
            try:
                await job.sleep("nap", "1d")
            finally:
                while not self.refused.is_set():
                    with suppress(asyncio.CancelledError):
                        await self.refused.wait()

        self.enterContext(mock.patch("quorate._slots._WARN_AFTER", WAIT))
        self.serve(work)
        await self.run_to_end()
        self.assertEqual(self.logged(), [])

    async def test_lease_that_is_lost_after_a_wait_that_was_met(self):
        async def work(job):
            await job.sleep("nap", 0)
            self.link.token = None
            await asyncio.Future()

        async def fire_at_once(body, size):
            await write(body | {"suspend": None}, size)
            self.link.fire_timer("nap")
            return await write(body | {"entries": []}, size)

        self.serve(work)
        write = self.link.write
        self.link.write = fire_at_once
        job = await self.run_to_end()
        self.assertEqual(self.logged(), ["the lease of task t1 has ended: stale token"])
        self.assertTrue(job.cancelled())
