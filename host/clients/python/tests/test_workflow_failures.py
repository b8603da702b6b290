"""Workflows that fail, are misused or are cancelled."""

import asyncio
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from relay import problem
from test_workflows import WAIT, Case, cluster

from quorate import (
    Cancelled,
    ChildFailed,
    ConflictError,
    PermanentError,
    QuorateError,
    RetryLater,
    StepFailed,
)
from quorate._link import Platform


def setUpModule():
    unittest.enterModuleContext(cluster)


class Failures(Case):
    def test_step_retries_within_the_attempt(self):
        def flaky():
            return "ok" if len(self.ran) == 2 else self.fails(OSError("down"))

        def patient(job):
            return [job.step("flaky", flaky, retries=2, backoff=0.001), job.attempt]

        self.assertEqual(self.result(self.start(patient)).json(), ["ok", 1])

    def test_caught_step_failure_is_replayed(self):
        async def catching(job):
            try:
                await job.step("pay", self.fails, ValueError("declined"))
            except StepFailed as error:
                self.note((error.name, error.message, type(error.__cause__).__name__))
            await job.signal("go")

        id = self.start(catching)
        self.suspended(id, "go")
        self.client.signal(id, "go")
        self.result(id)
        facts = "pay", "ValueError: declined", "ValueError"
        self.assertEqual(self.ran, ["declined", facts, facts])

    def test_redacted_step_failure_is_the_same_in_every_replay(self):
        class Refused(Exception):
            def __init__(self, key):
                self.key = key

            def __str__(self):
                return f"bad key sk-123 of {len(self.key)} bytes"

        def redact(platform, cause):
            return cause.replace("sk-123", "[redacted]")

        def note(error):
            cause = error.__cause__
            self.note((error.message, isinstance(cause, Refused), str(cause), cause.key))

        def refuse():
            raise Refused("sk-123")

        async def awaiting(job):
            try:
                await job.step("pay", refuse)
            except StepFailed as error:
                note(error)
            await job.signal("go")

        def blocking(job):
            try:
                job.step("pay", refuse)
            except StepFailed as error:
                note(error)
            job.signal("go")

        self.enterContext(mock.patch.object(Platform, "redact", redact))
        for handler in (awaiting, blocking):
            id = self.start(handler)
            self.suspended(id, "go")
            self.client.signal(id, "go")
            self.result(id)

        message = "bad key [redacted] of 6 bytes"
        self.assertEqual(self.ran, [(f"Refused: {message}", True, message, "[redacted]")] * 4)

    def test_retry_continues_at_the_failed_step(self):
        errors = [RetryLater(0), ValueError("once"), PermanentError("broken")]

        async def repaired(job):
            await job.step("a", self.note, "a")
            return await job.step("b", lambda: self.fails(errors.pop(0)) if errors else "fixed")

        id = self.start(repaired, attempts=5)
        task = self.ended(id)
        self.assertEqual((task.state, task.attempts), ("dead-letter", 3))
        self.assertRegex(task.error, "^StepFailed: the step 'b' failed: PermanentError: broken\n")
        self.client.retry(id)
        self.assertEqual((self.result(id).text, self.ran.count("a")), ("fixed", 1))

    def test_sibling_does_not_record_an_escaping_failure(self):
        async def pooled(job):
            turn = asyncio.Semaphore(1)

            async def item(name):
                async with turn:
                    return await job.step(name, lambda: 1 / (job.attempt - 1))

            return await asyncio.gather(item("a"), item("b"))

        self.assertEqual(self.result(self.start(pooled)).json(), [1, 1])

    def test_full_shard_repeats_no_step(self):
        refusals = [problem("full", 507, "the shard is full")]

        def storing(job):
            return job.step("a", lambda: job.attempt)

        self.use_relay()
        self.relay.rule = lambda request: (
            refusals.pop() if refusals and b"Write" in request else None
        )
        self.assertEqual((self.result(self.start(storing)).json(), refusals), (1, []))

    def test_pool_thread_does_not_record_an_escaping_failure(self):
        def pooled(job):
            with ThreadPoolExecutor(1) as pool:
                items = [pool.submit(job.step, n, lambda: 1 / (job.attempt - 1)) for n in "ab"]
            return [item.result() for item in items]

        self.assertEqual(self.result(self.start(pooled)).json(), [1, 1])

    def test_pool_thread_records_a_failure_that_it_has_caught(self):
        def careful(job):
            try:
                job.step("pay", self.fails, ValueError("declined"))
            except StepFailed:
                job.signal("go")

        def pooled(job):
            with ThreadPoolExecutor(1) as pool:
                pool.submit(careful, job).result()

        id = self.start(pooled)
        self.suspended(id, "go")
        self.client.signal(id, "go")
        self.result(id)
        self.assertEqual(self.ran, ["declined"])

    def test_recorded_result_that_is_not_json_is_a_permanent_error(self):
        def foreign(job):
            write = {"token": job.token, "entries": [{"name": "a", "value": "receipt-1"}]}
            self.client.request("POST", f"/v1/tasks/{job.id}/journal", write)
            job.step("first", int)
            job.step("a", int)

        task = self.paused(self.start(foreign))
        self.assertEqual(task.attempts, 1)
        self.assertRegex(task.error, "recorded result of the step 'a' is not JSON")

    def test_retry_repeats_only_the_uncaught_child(self):
        broken = {"caught", "listed", "uncaught"}

        def part(job):
            self.note(job.text)
            if job.text in broken:
                raise PermanentError(f"{job.text} is broken")
            return "fixed"

        async def parent(job):
            try:
                await job.spawn("caught", "part", "caught")
            except ChildFailed as error:
                caught = error.error.splitlines()[0]
            [listed] = await job.all([job.spawn("x", "part", "listed")], return_exceptions=True)
            return [caught, listed.name, (await job.spawn("uncaught", "part", "uncaught")).text]

        self.serve(part, parent)
        id = self.submit("parent")
        error, child = self.ended(id).error, self.journal(id)["uncaught"].task
        self.assertIn(f"'uncaught' (task {child}) failed: PermanentError: uncaught is", error)
        broken.clear()
        self.client.retry(id)
        self.assertEqual(self.result(id).json(), ["PermanentError: caught is broken", "x", "fixed"])
        self.assertEqual(self.ran, ["caught", "listed", "uncaught", "uncaught"])

    def test_bad_use_is_a_permanent_error(self):
        cases = {
            "'a' is used twice": lambda job: [job.step("a", int), job.sleep("a", 1)],
            "`a` failed: its result cannot be stored": lambda job: job.step("a", object),
            "'a' is invalid: the set at": lambda job: job.spawn("a", "shout", set()),
            "does not start with": lambda job: job.step("$a", int),
            "1 to 256 bytes": lambda job: job.signal("a" * 257),
            "`function` must be": lambda job: job.step("a", 7),
            "`duration` must be": lambda job: job.sleep("a", -1),
            "sleep_ms": lambda job: job.sleep("a", 1e10),
            "at least one child": lambda job: job.first([]),
            "this job's children": lambda job: job.all(["a"]),
            "no completed dependency `a`": lambda job: job.result("a"),
            "`timeout` must be": lambda job: job.step("a", int, timeout="soon"),
            "'a' calls a workflow method": lambda job: job.step("a", job.sleep, "b", 1),
        }

        def misuse(job):
            return cases[job.text](job)

        self.serve(misuse, on_failure="fail")
        for message in cases:
            with self.subTest(message):
                task = self.ended(self.submit("misuse", message))
                self.assertEqual((task.state, task.attempts), ("dead-letter", 1))
                self.assertRegex(task.error.splitlines()[0], message)
        with self.assertRaisesRegex(QuorateError, "a call has none"):
            self.client.call("misuse", "at least one child", timeout=WAIT)

    def test_early_signal_cannot_take_the_name_of_a_step(self):
        def refunding(job):
            if job.text == "read first":
                job.step("read", int)
            refund = job.step("refund", self.note, "refunded")
            job.signal("go")
            return refund

        ids = [self.submit("refunding", case) for case in ("unread", "read first")]
        for id in ids:
            self.client.signal(id, "refund", "from outside")
        self.serve(refunding)
        for id in ids:
            self.wake(id, "go")
            self.assertEqual(self.result(id).text, "refunded")
        self.assertEqual(self.ran, ["refunded", "refunded"])

    def test_signal_keeps_its_first_value(self):
        id = self.submit("nobody")
        self.client.signal(id, "a/b", "yes")
        self.client.signal(id, "a/b", "yes")
        self.assertRaises(ConflictError, self.client.signal, id, "a/b", "no")
        self.client.cancel(id)
        self.assertRaises(ConflictError, self.client.signal, id, "other")
        self.assertEqual(
            [(it.name, it.value.text) for it in self.client.journal(id)], [("a/b", "yes")]
        )


class Cancelling(Case):
    def test_handler_compensates_across_attempts(self):
        async def saga(job):
            await job.step("book", self.note, "book")
            job.spawn("child", "nobody")
            try:
                await job.signal("approval")
                await job.step("confirm", self.note, "confirm")
            except Cancelled:
                await job.step("unbook", self.note, "unbook")
                await job.signal("undone")
                await job.step("notify", self.note, "notify")
                raise

        id = self.start(saga)
        self.suspended(id, "approval")
        self.client.cancel(id, grace=WAIT)
        self.assertTrue(self.suspended(id, "undone").workflow.cancelling)
        self.client.signal(id, "approval")  # too late to change where the handler is interrupted
        self.client.signal(id, "undone")
        self.assertEqual(self.ended(id).state, "cancelled")
        self.assertEqual(self.ran, ["book", "unbook", "notify"])
        self.assertEqual(self.ended(self.journal(id)["child"].task).state, "cancelled")

    def test_running_handler_is_interrupted_at_its_next_step(self):
        def running(job):
            job.step("cancel", lambda: self.client.cancel(job.id, grace=WAIT))
            try:
                job.step("next", self.note, "next")
            except Cancelled:
                return job.spawn("undo", "shout", "undone").result()

        self.assertEqual((self.result(self.start(running)).text, self.ran), ("UNDONE", []))

    def test_lost_lease_starts_no_further_step(self):
        unwound = threading.Event()

        def doomed(job):
            try:
                job.step("cancel", lambda: self.client.cancel(job.id, grace=0))
                job.step("next", self.note, "next")
            finally:
                unwound.set()

        id = self.start(doomed)
        self.assertTrue(unwound.wait(WAIT))
        self.assertEqual((self.ended(id).state, self.journal(id), self.ran), ("cancelled", {}, []))

    def test_cancel_by_filter(self):
        ids = [self.submit("nobody", labels={"run": run}) for run in "aab"]
        self.assertEqual(self.client.cancel_all(labels={"run": "a"}, grace=30), 2)
        self.assertRaisesRegex(QuorateError, "needs a filter", self.client.cancel_all)
        self.assertEqual([self.client.task(id).finished for id in ids], [True, True, False])
