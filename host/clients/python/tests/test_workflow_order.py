"""A replay of concurrent code decides as the first run did."""

import asyncio
import itertools
import threading
import unittest

from test_workflows import WAIT, Case, cluster

from quorate import StepFailed


def setUpModule():
    unittest.enterModuleContext(cluster)


class Declined(Exception):
    def __init__(self, *, code):
        super().__init__(f"declined with {code}")
        self.code = code


class Decisions(Case):
    def test_native_race_keeps_its_first_winner(self):
        async def racing(job):
            approve = asyncio.ensure_future(job.signal("approve"))
            reject = asyncio.ensure_future(job.signal("reject"))
            done, _ = await asyncio.wait([approve, reject], return_when=asyncio.FIRST_COMPLETED)
            action = "pay" if approve in done else "decline"
            approve.cancel()
            reject.cancel()

            await job.step(action, self.note, action)
            await job.signal("close")
            return action

        id = self.start(racing)
        self.suspended(id, "approve", "reject")
        self.client.signal(id, "reject")
        self.suspended(id, "close")
        self.client.signal(id, "approve")
        self.client.signal(id, "close")
        self.assertEqual((self.result(id).text, self.ran), ("decline", ["decline"]))

    def test_branches_that_share_a_counter_keep_their_results(self):
        overtaken = asyncio.Event()

        async def counting(job):
            numbers = itertools.count()

            def step(function, *args):
                return job.step(f"step/{next(numbers)}", function, *args)

            async def slow():
                await step(overtaken.wait)
                return await step(self.note, "slow")

            async def fast():
                await step(int)
                result = await step(self.note, "fast")
                overtaken.set()
                return result

            results = await asyncio.gather(slow(), fast())
            await job.signal("go")
            return results

        id = self.start(counting)
        self.wake(id, "go")
        self.assertEqual((self.result(id).json(), self.ran), (["slow", "fast"], ["fast", "slow"]))

    def test_replayed_failure_has_the_fields_of_its_cause(self):
        async def branching(job):
            try:
                await job.step("pay", self.fails, Declined(code="expired"))
            except StepFailed as error:
                cause = error.__cause__
                is_expired = isinstance(cause, Declined) and cause.code == "expired"
                action = "ask" if is_expired else "block"
                await job.step(action, self.note, action)
            await job.signal("go")
            return str(cause)

        id = self.start(branching)
        self.wake(id, "go")
        message = self.result(id).text
        self.assertEqual(self.ran, ["declined with expired", "ask"])
        self.assertEqual(message, "declined with expired")


class NativeTimers(Case):
    def start_quoting(self, quote):
        """The timer fires only after the step has begun, however slow the machine is."""

        async def quoting(job):
            step = asyncio.ensure_future(job.step("quote", quote))
            await asyncio.to_thread(self.begun.wait, WAIT)
            try:
                await asyncio.wait_for(step, 0.05)
                path = "main"
            except TimeoutError:
                path = "fallback"
            await job.step(path, self.note, path)
            self.released.set()
            await job.signal("go")
            return path

        self.begun = threading.Event()
        self.released = threading.Event()
        id = self.start(quoting)
        self.wake(id, "go")
        return id

    def assert_only_the_fallback_ran(self, id):
        task = self.ended(id)
        self.assertEqual(self.ran, ["fallback"])
        if task.state == "completed":
            self.assertEqual(self.result(id).text, "fallback")
        else:
            self.assertRegex(task.error, "diverged.*`main`.*`fallback`.*native timers")

    def test_step_that_ends_after_its_timer_does_not_take_the_main_path(self):
        def quote():
            self.begun.set()
            return self.released.wait(WAIT)

        self.assert_only_the_fallback_ran(self.start_quoting(quote))

    def test_main_path_that_only_spawns_is_not_taken_either(self):
        def quote():
            self.begun.set()
            return self.released.wait(WAIT)

        async def quoting(job):
            step = asyncio.ensure_future(job.step("quote", quote))
            if job.attempt == 1:
                await asyncio.to_thread(self.begun.wait, WAIT)
                await asyncio.wait([step], timeout=0.05)
                await job.step("fallback", self.released.set)
                await step
                await job.signal("go")
            await step
            job.spawn("main", "absent", detached=True)

        self.begun = threading.Event()
        self.released = threading.Event()
        id = self.start(quoting)
        self.wake(id, "go")
        self.assertRegex(self.paused(id).error, "diverged.*`main`.*`fallback`.*native timers")
        self.assertNotIn("main", self.journal(id))

    def test_step_that_its_timer_cancelled_does_not_take_the_main_path(self):
        async def quote():
            if not self.begun.is_set():
                self.begun.set()
                await asyncio.Event().wait()

        self.assert_only_the_fallback_ran(self.start_quoting(quote))
