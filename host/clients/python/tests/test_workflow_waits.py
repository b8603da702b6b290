"""`job.first` and `job.all` with any mix of steps, children, signals and sleeps."""

import gc
import threading
import unittest
import warnings
from dataclasses import dataclass
from datetime import timedelta

from test_workflows import WAIT, Case, cluster

from quorate import ChildFailed, StepFailed

DAY = 86400


def setUpModule():
    unittest.enterModuleContext(cluster)


@dataclass
class Order:
    item: str
    cents: int


@dataclass
class Receipt:
    cents: int


class Approvals(Case):
    def setUp(self):
        super().setUp()

        def charge(order: Order) -> Receipt:
            self.note(order)
            return Receipt(order.cents)

        mail = self.note

        async def order(job):
            order = job.parse(Order)
            receipt = await job.step("charge", charge, order, timeout=30)
            won = await job.first(
                [job.signal("approve"), job.signal("reject"), job.sleep("late", 86400)]
            )
            if won.name == "approve" and await job.patched("mail"):
                await job.step("mail", mail, receipt)
            return receipt

        self.serve(order, strict=True, step_retries=8)
        self.order = Order("book", 990)
        self.task = self.submit("order", self.order, key="order-17")
        self.suspended(self.task, "approve", "reject", "late")

    def assert_ends_after(self, *steps):
        self.assertEqual(self.result(self.task).json(), {"cents": 990})
        self.assertEqual(self.ran, list(steps))

    def test_approval_sends_the_receipt(self):
        self.client.signal(self.task, "approve")
        self.assert_ends_after(self.order, Receipt(990))

    def test_rejection_sends_nothing(self):
        self.client.signal(self.task, "reject")
        self.assert_ends_after(self.order)

    def test_skipping_a_day_ends_the_wait(self):
        self.skip_time(timedelta(hours=23))
        self.assertTrue(self.client.task(self.task).waiting)
        self.skip_time(timedelta(hours=1))
        self.assertTrue(self.client.task(self.task).finished)
        self.assert_ends_after(self.order)

    def test_task_is_found_by_its_key(self):
        self.submit("nobody", key="order-18")
        self.assertEqual([task.id for task in self.client.tasks(key="order-17")], [self.task])
        self.assertEqual(list(self.client.tasks(key="order-1")), [])


class Mixes(Case):
    def each(self, *handlers):
        self.serve(*handlers, strict=True)
        for handler in handlers:
            self.ran.clear()
            yield self.submit(handler.__name__)

    def test_all_returns_each_kind_in_order(self):
        def summary(results):
            signal, child, sleep, step = results
            return [signal.text, child.text, sleep, step]

        async def joining(job):
            child = job.spawn("child", "shout", "a")
            mix = [job.signal("go"), child, job.sleep("nap", DAY), job.step("s", self.note, 1)]
            return summary(await job.all(mix))

        def blocking(job):
            start = job.start
            child = job.spawn("child", "shout", "a")
            mix = [
                start.signal("go"),
                child,
                start.sleep("nap", DAY),
                start.step("s", self.note, 1),
            ]
            return summary(job.all(mix))

        for id in self.each(joining, blocking):
            self.skip_time(DAY)
            self.client.signal(id, "go", "yes")
            self.assertEqual((self.result(id).json(), self.ran), (["yes", "A", None, 1], [1]))

    def test_all_can_return_failures(self):
        def summary(results):
            self.assertEqual([type(one) for one in results], [StepFailed, ChildFailed, int])
            return [results[0].name, results[1].name, results[2]]

        async def joining(job):
            failing = job.step("step", self.fails, OSError("down"))
            mix = [failing, job.spawn("child", "shout", "bad"), job.step("fine", int)]
            results = await job.all(mix, return_exceptions=True)
            await job.signal("go")
            return summary(results)

        def blocking(job):
            failing = job.start.step("step", self.fails, OSError("down"))
            mix = [failing, job.spawn("child", "shout", "bad"), job.start.step("fine", int)]
            results = job.all(mix, return_exceptions=True)
            job.signal("go")
            return summary(results)

        for id in self.each(joining, blocking):
            self.wake(id, "go")
            self.assertEqual((self.result(id).json(), self.ran), (["step", "child", 0], ["down"]))

    def test_all_ends_when_steps_use_up_their_retries_at_different_times(self):
        async def joining(job):
            await job.all(
                job.step(name, self.fails, OSError(name), retries=1, backoff=backoff)
                for name, backoff in {"a": 700, "b": 1100}.items()
            )

        for id in self.each(joining):
            self.skip_time(3000)
            self.assertRegex(self.client.task(id).error, "'a' failed: OSError: a .* --from a")
            self.assertCountEqual(self.ran, "aabb")

    def test_started_step_whose_failure_is_unseen_is_repeated_by_a_wake_up(self):
        async def starting(job):
            started = job.start.step("step", self.fails, OSError("down"))
            await job.signal("go")
            with self.assertRaises(StepFailed):
                await started

        for id in self.each(starting):
            self.wake(id, "go")
            self.result(id)
            self.assertEqual(self.ran, ["down", "down"])

    def test_started_step_is_retried_while_the_handler_waits_for_something_else(self):
        def ask(id):
            if len(self.ran) < 2:
                self.fails(OSError("down"))
            self.client.signal(id, "answer", "yes")

        def asking(job):
            job.start.step("ask", ask, job.id, retries=2, backoff=600)
            return job.signal("answer").text

        for id in self.each(asking):
            self.skip_time(1200)
            self.assertEqual(self.result(id).text, "yes")

    def test_handler_that_returns_waits_for_its_started_step(self):
        async def forgetful(job):
            job.start.step("audit", self.fails, OSError("down"), retries=1, backoff=600)
            await job.signal("go")

        for id in self.each(forgetful):
            self.suspended(id, "go", "$retry/0/audit")
            self.client.signal(id, "go")
            self.skip_time(DAY)
            self.assertRegex(self.ended(id).error, "'audit' failed: OSError: down")

    def test_suspension_causes_no_warning_about_coroutines(self):
        async def racing(job):
            await job.first([job.signal("go"), job.sleep("late", DAY)])

        gc.collect()
        with warnings.catch_warnings(record=True, action="always") as caught:
            for id in self.each(racing):
                self.suspended(id, "go", "late")
                self.client.signal(id, "go")
                self.result(id)
            gc.collect()
        self.assertEqual([str(one) for one in caught if "never awaited" in str(one)], [])

    def test_first_keeps_its_winner_when_the_others_end(self):
        async def racing(job):
            mix = [job.sleep("late", DAY), job.spawn("child", "nobody"), job.signal("reply")]
            won = await job.first([*mix, job.step("step", self.note, 7)])
            await job.signal("go")
            return [won.name, won.value]

        def blocking(job):
            start = job.start
            mix = [start.sleep("late", DAY), job.spawn("child", "nobody"), start.signal("reply")]
            won = job.first([*mix, start.step("step", self.note, 7)])
            job.signal("go")
            return [won.name, won.value]

        for id in self.each(racing, blocking):
            self.suspended(id, "go")
            self.client.signal(id, "reply")
            self.client.cancel(self.journal(id)["child"].task)
            self.skip_time(DAY)
            self.client.signal(id, "go")
            self.assertEqual((self.result(id).json(), self.ran), (["step", 7], [7]))

    def test_step_that_loses_a_race_runs_once(self):
        lost = threading.Semaphore(0)

        def slow():
            lost.acquire(timeout=WAIT)
            return self.note("slow")

        async def racing(job):
            step = job.start.step("slow", slow)
            won = await job.first([step, job.sleep("late", 0.01)])
            if job.attempt == 1:
                lost.release()
            await job.signal("go")
            return [won.name, await step]

        def blocking(job):
            step = job.start.step("slow", slow)
            won = job.first([step, job.start.sleep("late", 0.01)])
            if job.attempt == 1:
                lost.release()
            job.signal("go")
            return [won.name, step.result()]

        for id in self.each(racing, blocking):
            self.wake(id, "go")
            self.assertEqual((self.result(id).json(), self.ran), (["late", "slow"], ["slow"]))

    def test_handle_can_lose_several_races(self):
        async def reminding(job):
            reply = job.start.signal("reply")
            days = 0
            while (won := await job.first([reply, job.sleep(f"day/{days}", DAY)])).name != "reply":
                await job.step(f"remind/{days}", self.note, days)
                days += 1
            return [days, won.value.text]

        for id in self.each(reminding):
            self.skip_time(3.5 * DAY)
            self.client.signal(id, "reply", "yes")
            self.assertEqual((self.result(id).json(), self.ran), ([3, "yes"], [0, 1, 2]))
