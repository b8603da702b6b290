"""Work that a handler forgets to await, or whose outcome is unclear, is neither lost nor repeated."""

import asyncio
import unittest

from deploying import Case, cluster
from waiting import WAIT

import quorate
from quorate import PermanentError


def setUpModule():
    unittest.enterModuleContext(cluster)


class Children(Case):
    def spawning(self, job):
        for number in range(10):
            job.spawn(f"receipt/{number}", "receipt", number)
        return "ordered"

    def test_parent_waits_for_the_children_that_it_has_not_awaited(self):
        def receipt(job):
            job.sleep("later", 60)
            self.note(job.json())

        self.deploy(tasks={"flow": self.spawning, "receipt": receipt})
        id = self.begin()
        self.skip_time(60)
        self.assertEqual((self.result(id).text, sorted(self.ran)), ("ordered", list(range(10))))

    def test_failure_of_such_a_child_pauses_its_parent_until_a_retry(self):
        def receipt(job):
            if job.json() == 3 and "fixed" not in self.ran:
                raise PermanentError("no such address")

        self.deploy(tasks={"flow": self.spawning, "receipt": receipt})
        id = self.begin()
        self.assertRegex(self.paused(id).error, "`receipt/3`.*no such address")

        self.note("fixed")
        self.client.retry(id)
        self.assertEqual(self.result(id).text, "ordered")

    def test_parent_waits_for_no_loser_and_no_detached_child(self):
        async def flow(job):
            job.spawn("detached", "nobody", detached=True)
            return (await job.first([job.spawn("loser", "nobody"), job.sleep("late", 0)])).name

        self.flow(flow)
        self.assertEqual(self.result(self.begin()).text, "late")

    def test_losing_branch_does_not_go_on_while_the_parent_waits(self):
        async def decline(job):
            await job.signal("decline")
            await job.step("refund", self.note, "refund")

        async def flow(job):
            branches = map(asyncio.create_task, (job.signal("approve"), decline(job)))
            await asyncio.wait(branches, return_when=asyncio.FIRST_COMPLETED)
            job.spawn("receipt", "receipt")

        self.deploy(tasks={"flow": flow, "receipt": lambda job: job.sleep("later", 60)})
        id = self.begin()
        self.suspended(id, "approve", "decline")
        self.client.signal(id, "approve")
        self.suspended(id, "receipt")
        self.client.signal(id, "decline")
        self.skip_time(60)
        self.assertEqual((self.ended(id).state, self.ran), ("completed", []))


class Steps(Case):
    def test_step_without_await_pauses_and_is_named(self):
        async def flow(job):
            job.step("receipt", self.note, "receipt")

        self.flow(flow)
        self.assertIn("the step 'receipt' never ran", self.paused(self.begin()).error)

    def test_step_in_a_forgotten_task_runs_until_it_succeeds(self):
        tasks = []

        async def flow(job):
            tasks.append(asyncio.create_task(job.step("receipt", self.fails_once, "receipt")))

        self.flow(flow)
        self.assertEqual(self.ended(self.begin()).state, "completed")
        self.assertEqual(self.ran, ["receipt", "receipt"])

    def test_result_that_cannot_be_stored_waits_for_an_operator(self):
        def charge():
            self.note("charge")
            return print

        self.flow(lambda job: job.step("charge", charge), "v1")
        id = self.begin()
        self.assertIn("cannot be stored", self.paused(id).error)

        self.flow(lambda job: job.step("charge", self.note, "charge again"), "v2")
        self.skip_time(3600)
        self.assertEqual((self.paused(id).run.until_retry, self.ran), (True, ["charge"]))

        self.client.retry(id)
        self.assertEqual(self.result(id).text, "charge again")


class Capabilities(Case):
    def test_task_without_a_capability_is_refused_by_several_handlers(self):
        self.deploy(tasks={"refund": self.note, "charge": self.note})
        task = self.ended(self.begin([]))
        self.assertEqual((task.state, task.attempts, self.ran), ("dead-letter", 1, []))
        self.assertIn("has several: charge, refund", task.error)

    def test_task_without_a_capability_goes_to_the_only_handler(self):
        self.flow(lambda job: "only")
        self.assertEqual(self.result(self.begin([])).text, "only")


class Output(Case):
    def restarting_output(self, **options):
        may_fail = self.latch()

        def count(job):
            yield "1 2 "
            if job.attempt == 1:
                may_fail.wait(WAIT)
                raise OSError("down")
            yield "3"

        self.flow(count)
        chunks = self.client.follow(self.submit("flow"), **options)
        self.assertEqual(next(chunks).text, "1 2 ")
        may_fail.set()
        return chunks

    def test_reader_gets_an_error_when_the_output_starts_over(self):
        chunks = self.restarting_output()
        with self.assertRaisesRegex(quorate.QuorateError, "attempt 2") as raised:
            list(chunks)
        self.assertIsInstance(raised.exception, quorate.OutputRestartedError)

    def test_reader_may_handle_restarts(self):
        chunks = list(self.restarting_output(restarts=True))
        self.assertEqual((chunks[0].offset, "".join(one.text for one in chunks)), (0, "1 2 3"))
