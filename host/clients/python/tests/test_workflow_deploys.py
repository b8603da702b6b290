"""Runs whose code changes while they wait: divergence, `job.patched` and `check_replay`."""

import asyncio
import unittest

from test_workflows import Case, cluster


def setUpModule():
    unittest.enterModuleContext(cluster)


class Divergence(Case):
    def wake_renamed(self, **settings):
        async def renamed(job):
            name = "charge" if job.attempt == 1 else "bill"
            await job.step(name, self.note, name)
            await job.signal("go")

        self.serve(renamed, **settings)
        id = self.submit("renamed")
        self.wake(id, "go")
        return self.ended(id)

    def test_handler_that_is_not_strict_gets_a_warning(self):
        task = self.wake_renamed(strict=False)
        self.assertEqual((task.state, self.ran), ("completed", ["charge", "bill"]))
        warning = "began `bill` without asking for the recorded `charge`"
        self.assertIn(warning, self.journal(task.id)["$diverged"].value.json())

    def test_handler_that_never_pauses_fails_before_the_new_step(self):
        task = self.wake_renamed(on_failure="fail")
        self.assertEqual((task.state, task.attempts, self.ran), ("dead-letter", 2, ["charge"]))
        self.assertRegex(task.error.splitlines()[0], "`bill`.*`charge`.*job.patched")

    def test_handler_that_ends_early_pauses(self):
        def shortened(job):
            if job.attempt == 1:
                job.step("charge", int)
                job.signal("go")

        self.serve(shortened)
        id = self.submit("shortened")
        self.wake(id, "go")
        self.assertIn("ended without asking for the recorded `charge`", self.paused(id).error)


class Answers(Case):
    def test_step_that_ends_late_does_not_change_an_answer(self):
        def sync():
            if "deploy" not in self.ran:
                raise OSError("down")

        async def charge(job):
            await job.step("quote", int)
            is_new = "deploy" in self.ran and await job.patched("v2")
            await job.step("new" if is_new else "old", self.note, "charge")
            await job.signal("go")

        async def order(job):
            await asyncio.gather(job.step("sync", sync, retries=5, backoff=600), charge(job))

        self.serve(order)
        id = self.submit("order")
        self.suspended(id, "$retry/0/sync", "go")
        self.note("deploy")
        self.skip_time(600)
        self.wake(id, "go")
        self.assertEqual((self.ended(id).state, self.ran), ("completed", ["charge", "deploy"]))

    def test_retry_from_a_step_takes_the_new_path_despite_a_kept_signal(self):
        async def order(job):
            await job.step("quote", int)
            path = "new" if "deploy" in self.ran and await job.patched("v2") else "old"
            await job.step(path, self.note, path)
            await job.signal("approve")
            await job.signal("close")

        self.serve(order, strict=True)
        id = self.submit("order")
        self.wake(id, "approve")
        for _ in range(2):
            self.suspended(id, "close")
            self.client.cancel(id, grace=0)
            self.note("deploy")
            self.client.retry(id, from_step="quote")
        self.suspended(id, "close")
        self.assertEqual(self.ran, ["old", "deploy", "new", "deploy", "new"])


class Deploys(Case):
    """A loop has handled 20 messages, and the new code sends a mail after each."""

    def setUp(self):
        super().setUp()
        self.deployed = self.inbox(lambda job: asyncio.sleep(0, False))

        async def inbox(job):
            await self.deployed(job)

        self.task = self.submit("inbox")
        for number in range(20):
            self.client.signal(self.task, f"message/{number}")
        self.serve(inbox)
        self.suspended(self.task, "message/20")
        self.ran.clear()

    def inbox(self, sends_mail):
        async def inbox(job):
            for number in range(100):
                await job.signal(f"message/{number}")
                await job.step(f"handle/{number}", self.note, f"handle {number}")
                if await sends_mail(job):
                    await job.step(f"mail/{number}", self.note, f"mail {number}")

        return inbox

    def next_worker(self, handler):
        worker = cluster.worker(namespace=self.namespace)
        worker.task("inbox")(handler)
        return worker

    def check(self, handler):
        """Also asserts that the check runs no step and changes nothing."""
        before = self.client.task(self.task), self.journal(self.task)
        problems = self.next_worker(handler).check_replay()
        self.assertEqual((self.client.task(self.task), self.journal(self.task)), before)
        self.assertEqual(self.ran, [])
        return problems

    def test_check_reports_new_steps_in_the_past(self):
        [problem] = self.check(self.inbox(lambda job: asyncio.sleep(0, True)))
        self.assertEqual((problem.id, problem.capability), (self.task, "inbox"))
        self.assertRegex(problem.reason, "`mail/0` in its past.*job.patched")

    def test_patched_loop_passes_the_check_and_sends_one_mail(self):
        patched = self.inbox(lambda job: job.patched("mail"))
        self.assertEqual(self.check(patched), [])

        self.deployed = patched
        self.client.signal(self.task, "message/20")
        self.suspended(self.task, "message/21")
        self.assertEqual(self.ran, ["handle 20", "mail 20"])

        self.client.signal(self.task, "message/21")
        self.suspended(self.task, "message/22")
        self.assertEqual(self.ran, ["handle 20", "mail 20", "handle 21", "mail 21"])
        self.assertNotIn("$diverged", self.journal(self.task))

        self.ran.clear()
        self.assertEqual(self.check(patched), [])

    def test_check_takes_blocking_handlers_and_can_be_awaited(self):
        def blocking(job):
            for number in range(100):
                job.signal(f"message/{number}")
                job.step(f"handle/{number}", self.note, number)
                if job.patched("mail"):
                    job.step(f"mail/{number}", self.note, number)

        def broken(job):
            raise KeyError("customer")

        async def check_in_a_loop():
            return await self.next_worker(broken).check_replay()

        self.assertEqual(self.check(blocking), [])
        [problem] = asyncio.run(check_in_a_loop())
        self.assertRegex(problem.reason, "no longer asks for .*KeyError")
