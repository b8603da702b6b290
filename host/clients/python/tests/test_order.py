"""An order without any option stays correct through outages, deploys and cancels."""

import asyncio
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from deploying import Case, cluster
from waiting import WAIT, until

from quorate import Cancelled, PermanentError


def setUpModule():
    unittest.enterModuleContext(cluster)


class OrderCase(Case):
    def setUp(self):
        super().setUp()
        self.down = set()

    def service(self, name):
        def call(*_arguments):
            if name in self.down:
                raise ConnectionError(f"{name} is down")
            return self.note(name)

        return call

    async def order(self, job):
        order, key = job.json(), job.key("charge")
        try:
            await job.step("charge", self.service("charge"), order, key)
            if (await job.signal("approval")).text == "yes":
                return await job.step("ship", self.service("ship"), order, job.key("ship"))
        except Cancelled:
            await job.step("undo", self.service("refund"), key)
            raise
        return await job.step("refund", self.service("refund"), key)

    def waiting_order(self):
        self.flow(self.order)
        id = self.begin(input={"item": "book"})
        self.suspended(id, "approval")
        return id


class Outages(OrderCase):
    def test_paid_order_outlasts_an_outage(self):
        self.down.add("ship")
        id = self.waiting_order()
        self.client.signal(id, "approval", "yes")
        self.skip_time(60)

        self.down.clear()
        self.skip_time(60)
        self.assertEqual((self.ended(id).state, self.ran), ("completed", ["charge", "ship"]))

    def test_paid_message_outlasts_an_outage(self):
        async def chat(job, message: str):
            await job.step("charge", self.service("charge"))
            return await job.step("ship", self.service("ship"))

        self.down.add("ship")
        turn = self.chat(chat).send("a book")
        self.skip_time(60)

        self.down.clear()
        self.skip_time(60)
        self.assertEqual((self.ended(turn).state, self.ran), ("completed", ["charge", "ship"]))

    def test_plain_task_keeps_its_three_attempts(self):
        self.flow(lambda job: self.fails(OSError("down")))
        id = self.begin()
        self.skip_time(60)
        self.assertEqual((self.ended(id).state, len(self.ran)), ("dead-letter", 3))

    def check_step_that_is_awaited_late(self, handler):
        self.flow(handler)
        id = self.begin()
        self.assertEqual(self.result(id).text, "quote")
        self.assertEqual(sorted(self.ran), ["charge", "mail", "quote", "quote"])

    def after_quote(self, name):
        until(lambda: "quote" in self.ran)
        return self.note(name)

    def test_started_step_that_fails_once_is_repeated(self):
        def flow(job):
            quote = job.start.step("quote", self.fails_once, "quote")
            job.step("charge", self.after_quote, "charge")
            job.step("mail", self.note, "mail")
            return quote.result()

        self.check_step_that_is_awaited_late(flow)

    def test_step_in_a_task_that_fails_once_is_repeated(self):
        async def flow(job):
            quote = asyncio.create_task(job.step("quote", self.fails_once, "quote"))
            await job.step("charge", self.after_quote, "charge")
            await job.step("mail", self.note, "mail")
            return await quote

        self.check_step_that_is_awaited_late(flow)


class Deploys(OrderCase):
    def test_renamed_payment_pauses_until_the_old_code_is_back(self):
        async def renamed(job):
            await job.step("pay", self.service("charge"))
            await job.signal("approval")

        id = self.waiting_order()
        self.flow(renamed)
        self.client.signal(id, "approval", "yes")
        self.assertIn(f"`quorate task retry {id} --from charge`", self.paused(id).error)

        self.flow(self.order)
        self.assertEqual((self.ended(id).state, self.ran), ("completed", ["charge", "ship"]))

    def test_removed_approval_does_not_ship_after_a_denial(self):
        async def unasked(job):
            await job.step("charge", self.service("charge"))
            await job.step("ship", self.service("ship"))

        id = self.waiting_order()
        self.flow(unasked)
        self.client.signal(id, "approval", "no")
        self.assertIn("--from approval", self.paused(id).error)
        self.assertEqual(self.ran, ["charge"])

    def test_step_that_is_added_to_a_loop_sends_no_mail(self):
        def inbox(job, sends_mail=False):
            for number in range(7):
                job.signal(f"message/{number}")
                if sends_mail:
                    job.step(f"mail/{number}", self.note, "mail")

        self.flow(inbox)
        id = self.begin()
        for number in range(5):
            self.wake(id, f"message/{number}")
        self.suspended(id, "message/5")

        self.flow(lambda job: inbox(job, sends_mail=True))
        self.client.signal(id, "message/5")
        self.assertIn("began `mail/0`", self.paused(id).error)
        self.assertEqual(self.ran, [])

    def failing_order(self):
        self.down.add("charge")
        self.flow(self.order)
        id = self.begin(input={})
        self.failing(id, "charge")
        return id

    def test_renaming_a_failing_step_pauses_until_a_retry_from_it(self):
        def renamed(job):
            return job.step("pay", self.note, "pay")

        id = self.failing_order()
        candidate = self.build(tasks={"flow": renamed})
        [problem] = until(candidate.check_replay)
        self.assertIn("before it asks for the recorded `charge`", problem.reason)

        self.flow(renamed)
        self.assertIn("--from charge", self.paused(id).error)
        self.assertEqual(self.ran, [])

        self.client.retry(id, from_step="charge")
        self.assertEqual(self.result(id).text, "pay")

    def test_failing_step_keeps_its_run_on_the_old_side_of_a_patch(self):
        def patched(job):
            name = "pay" if job.patched("v2") else "charge"
            return job.step(name, self.note, name)

        id = self.failing_order()
        self.flow(patched)
        self.assertEqual(self.result(id).text, "charge")

    def test_payment_that_a_thread_renames_pauses(self):
        def paying(job, name):
            with ThreadPoolExecutor(2) as pool:
                list(pool.map(lambda item: job.step(f"{name}/{item}", self.note, name), "abc"))
            job.signal("close")

        self.flow(lambda job: paying(job, "charge"))
        id = self.begin()
        self.suspended(id, "close")

        self.flow(lambda job: paying(job, "pay"))
        self.client.signal(id, "close")
        self.assertIn("--from charge/", self.paused(id).error)
        self.assertEqual(self.ran, ["charge"] * 3)

    def test_pool_repeats_a_failed_item_before_its_recorded_ones(self):
        def flow(job):
            def item(name):
                job.step(f"fetch/{name}", self.fails_once if name == "a" else self.note, name)
                job.step(f"store/{name}", int)

            with ThreadPoolExecutor(1) as pool:
                items = [pool.submit(item, name) for name in "ab"]
            return [one.result() for one in items]

        self.flow(flow)
        self.assertEqual(self.ended(self.begin()).state, "completed")
        self.assertEqual(self.ran, ["a", "b", "a"])


class Cancels(OrderCase):
    def assert_compensated(self, id, *effects):
        self.assertEqual(self.ended_run(id).cancel.outcome, "compensated")
        self.assertEqual(self.ran, list(effects))

    def test_plain_cancel_refunds(self):
        id = self.waiting_order()
        self.client.cancel(id)
        self.assert_compensated(id, "charge", "refund")

    def test_cancel_during_the_first_step_refunds(self):
        has_begun = threading.Event()
        may_end = self.latch()

        def service(name):
            def call(*_arguments):
                has_begun.set()
                may_end.wait()
                return self.note(name)

            return call

        self.service = service
        self.flow(self.order)
        id = self.begin(input={})
        self.assertTrue(has_begun.wait(WAIT))
        self.client.cancel(id)

        may_end.set()
        self.assert_compensated(id, "charge", "refund")

    def test_refund_outlasts_an_outage(self):
        self.down.add("refund")
        id = self.waiting_order()
        self.client.cancel(id)
        self.skip_time(3600)
        self.assertEqual(self.paused(id).run.failing.step, "undo")

        self.down.clear()
        self.client.retry(id)
        self.assert_compensated(id, "charge", "refund")

    def test_grace_of_zero_ends_the_run_at_once(self):
        id = self.waiting_order()
        self.client.cancel(id, grace=0)
        self.assertEqual((self.client.task(id).state, self.ran), ("cancelled", ["charge"]))

    def test_except_exception_does_not_swallow_a_stop(self):
        may_end = self.latch()

        def send(number):
            self.note(number)
            if number == 1:
                may_end.wait()

        async def chat(job, message: str):
            for number in range(40):
                with suppress(Exception):
                    await job.step(f"mail/{number}", send, number)

        session = self.chat(chat)
        turn = session.send("mail everyone")
        until(lambda: 1 in self.ran)
        session.stop()

        may_end.set()
        self.assertEqual((self.ended(turn).state, self.ran), ("cancelled", [0, 1]))

    def test_task_group_passes_a_cancel_by_except_exception(self):
        async def flow(job):
            try:
                async with asyncio.TaskGroup() as group:
                    group.create_task(job.signal("a"))
                    group.create_task(job.signal("b"))
            except* Exception:  # noqa: BLE001 - the test is about this clause
                await job.step("fallback", self.note, "fallback")
            except* Cancelled:
                await job.step("undo", self.note, "undo")
                raise

        self.flow(flow)
        id = self.begin()
        self.suspended(id, "a", "b")
        self.client.cancel(id, grace=WAIT)
        self.assert_compensated(id, "undo")

    def test_handler_that_goes_on_after_its_cancel_pauses(self):
        def deaf(job):
            try:
                job.signal("approval")
            except Cancelled:
                job.sleep("later", "1h")
            job.step("ship", self.note, "ship")

        self.flow(deaf)
        id = self.begin()
        self.suspended(id, "approval")
        self.client.cancel(id)
        self.suspended(id, "later")
        self.skip_time("1h")

        task = self.paused(id)
        self.assertIn("went on after its cancel", task.error)
        self.assertEqual((task.run.until_retry, self.ran), (True, []))


class Messages(Case):
    """A turn emits the user's message before its first step."""

    def chat_with(self, model):
        def chat(job, message: str):
            job.emit(message)
            return job.step("model", model)

        return self.chat(chat)

    def stored(self, turn):
        events = self.client.events(turn, follow=False)
        return [event.json() for event in events if event.kind == "data"]

    def test_message_outlasts_a_permanent_failure(self):
        turn = self.chat_with(lambda: self.fails(PermanentError("refused"))).send("hello")
        self.assertEqual((self.ended(turn).state, self.stored(turn)), ("dead-letter", ["hello"]))

    def test_message_outlasts_a_cancel_without_grace(self):
        may_end = self.latch()
        turn = self.chat_with(may_end.wait).send("hello")
        until(lambda: "$running/model" in self.journal(turn))
        self.client.cancel(turn, grace=0)
        self.assertEqual(self.stored(turn), ["hello"])

    def test_message_is_stored_once_by_failing_attempts_and_a_stop(self):
        session = self.chat_with(lambda: self.fails(OSError("down")))
        turn = session.send("hello")
        until(lambda: len(self.ran) >= 2)
        session.stop()
        self.assertEqual((self.ended(turn).state, self.stored(turn)), ("cancelled", ["hello"]))

    def test_report_of_a_final_failure_hides_no_event_of_the_retry(self):
        def model():
            if not self.ran:
                self.fails(PermanentError("refused"))

        def flow(job):
            job.emit("hello")
            try:
                job.step("model", model)
            except Exception:
                job.emit("sorry")
                raise
            job.emit("answer")

        self.flow(flow)
        id = self.begin()
        self.ended(id)
        self.assertEqual(self.stored(id), ["hello", "sorry"])

        self.client.retry(id)
        self.assertEqual(self.ended(id).state, "completed")
        self.assertEqual(self.stored(id), ["hello", "sorry", "answer"])
