"""The values, timeouts and retries of steps."""

import asyncio
import importlib.util
import threading
import unittest
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal

from test_workflows import WAIT, Case, cluster
from waiting import until

from quorate import QuorateError, RetryLater, StepFailed, TimedOutError

NOON = datetime(2030, 1, 2, 12, tzinfo=UTC)


def setUpModule():
    unittest.enterModuleContext(cluster)


@dataclass
class Receipt:
    amount: Decimal
    at: datetime


class Values(Case):
    def seen_by_both_attempts(self, function, **options):
        async def typed(job):
            try:
                self.note(await job.step("step", function, **options))
            except StepFailed:
                self.note("declined")
            await job.signal("go")

        id = self.start(typed)
        self.wake(id, "go")
        self.result(id)
        first, replayed = self.ran
        self.assertEqual(first, replayed)
        return first

    def test_dataclass_comes_back_by_annotation(self):
        async def charge() -> Receipt:
            return Receipt(Decimal("9.90"), NOON)

        self.assertEqual(self.seen_by_both_attempts(charge), Receipt(Decimal("9.90"), NOON))

    def test_datetime_comes_back_by_annotation(self):
        def now() -> datetime:
            return NOON

        self.assertEqual(self.seen_by_both_attempts(now), NOON)

    @unittest.skipUnless(importlib.util.find_spec("pydantic"), "pydantic is not installed")
    def test_model_comes_back_by_annotation(self):
        import pydantic

        class Model(pydantic.BaseModel):
            at: datetime

        def load() -> Model:
            return Model(at=NOON)

        self.assertEqual(self.seen_by_both_attempts(load), Model(at=NOON))

    def test_returns_names_the_type(self):
        receipts = [Receipt(Decimal(1), NOON)]
        seen = self.seen_by_both_attempts(lambda: receipts, returns=list[Receipt])
        self.assertEqual(seen, receipts)

    def test_value_without_a_type_is_equal_in_every_attempt(self):
        seen = self.seen_by_both_attempts(lambda: Receipt(Decimal(1), NOON))
        self.assertEqual(seen, Receipt(Decimal(1), NOON))

    def test_unusable_result_is_not_a_failed_step(self):
        cases = {
            "`charge` failed: its result cannot be stored": (threading.Lock(), {}),
            "'charge' does not fit `returns`.*amount": ({"at": NOON}, {"returns": Receipt}),
        }

        async def charging(job):
            value, options = cases[job.text]
            try:
                await job.step("charge", lambda: self.note("charge") and value, **options)
            except StepFailed:
                await job.step("declined", self.note, "declined")

        self.serve(charging)
        for message in cases:
            with self.subTest(message):
                self.ran.clear()
                task = self.paused(self.submit("charging", message))
                self.assertEqual((task.attempts, self.ran), (1, ["charge"]))
                self.assertRegex(task.error, message)

    def test_input_that_does_not_parse_fails_once(self):
        def parsing(job):
            return job.parse(Receipt)

        self.serve(parsing)
        valid = Receipt(Decimal(1), NOON)
        parsed = self.result(self.submit("parsing", valid)).json()
        self.assertEqual(parsed, {"amount": "1", "at": NOON.isoformat()})
        for input, message in (
            ({"amount": 1, "at": "soon"}, r"the input is invalid: .*\bat\b"),
            ({"at": NOON}, "the input is invalid: .*amount"),
            ("a receipt", "the input is not JSON"),
        ):
            with self.subTest(message):
                task = self.ended(self.submit("parsing", input))
                self.assertEqual((task.state, task.attempts), ("dead-letter", 1))
                self.assertRegex(task.error.splitlines()[0], message)


class Timeouts(Case):
    def test_timeout_takes_the_fallback_in_every_attempt(self):
        released = threading.Event()
        self.addCleanup(released.set)

        async def hang():
            await asyncio.Event().wait()

        functions = {"plain": released.wait, "async": hang}

        async def quoting(job):
            try:
                await job.step("quote", functions[job.text], timeout=0.02, retries=1, backoff=0)
            except StepFailed as error:
                self.note(type(error.__cause__))
            await job.signal("go")

        def blocking(job):
            try:
                job.step("quote", functions[job.text], timeout=0.02, retries=1, backoff=0)
            except StepFailed as error:
                self.note(type(error.__cause__))
            job.signal("go")

        self.serve(quoting, blocking)
        for capability in ("quoting", "blocking"):
            for function in functions:
                with self.subTest(capability, function=function):
                    self.ran.clear()
                    id = self.submit(capability, function)
                    self.wake(id, "go")
                    self.result(id)
                    self.assertEqual(self.ran, [TimedOutError, TimedOutError])
                    self.assertIn("longer than 0.02 s", self.journal(id)["quote"].error)


class Retries(Case):
    def test_step_retries_is_the_default_of_each_step(self):
        def failing(job):
            for name, options in {"default": {}, "none": {"retries": 0}}.items():
                with self.assertRaises(StepFailed):
                    job.step(name, self.fails, OSError(name), backoff=0, **options)
            with self.assertRaises(StepFailed):
                job.start.step("started", self.fails, OSError("started"), backoff=0).result()

        self.serve(failing, step_retries=2)
        self.result(self.submit("failing"))
        self.assertEqual(self.ran, [*["default"] * 3, "none", *["started"] * 3])
        self.assertRaisesRegex(QuorateError, "step_retries", self.serve, step_retries=-1)

    def test_long_back_off_holds_no_slot_and_uses_no_attempt(self):
        def call():
            return "up" if len(self.ran) == 2 else self.fails(OSError("down"))

        async def patient(job):
            return await job.step("call", call, retries=2, backoff=3600)

        def blocking(job):
            return job.step("call", call, retries=2, backoff=3600)

        self.serve(patient, blocking, concurrency=1)
        for capability in ("patient", "blocking"):
            with self.subTest(capability):
                self.ran.clear()
                id = self.submit(capability, attempts=1)
                for tries in range(2):
                    self.suspended(id, f"$retry/{tries}/call")
                    self.assertEqual(self.result(self.submit("shout", "free")).text, "FREE")
                    self.skip_time(3600)
                self.assertEqual((self.result(id).text, self.ran), ("up", ["down", "down"]))

    def test_retries_are_counted_across_suspensions(self):
        async def patient(job):
            await job.step("call", self.fails, OSError("down"), retries=2, backoff=3600)

        id = self.start(patient, attempts=2)
        self.skip_time(86400)
        self.assertRegex(self.ended(id).error, "'call' failed: OSError: down")
        self.assertEqual(len(self.ran), 2 * 3)

    def test_running_step_is_recorded_before_the_attempt_fails(self):
        charging = threading.Event()
        unwinding = threading.Event()

        def charge():
            charging.set()
            unwinding.wait(WAIT)
            return self.note("charge")

        def reserve(attempt):
            charging.wait(WAIT)
            return 1 / (attempt - 1)

        async def grouped(job):
            try:
                async with asyncio.TaskGroup() as group:
                    group.create_task(job.step("charge", charge))
                    group.create_task(job.step("reserve", reserve, job.attempt))
            finally:
                unwinding.set()
            return job.attempt

        self.assertEqual((self.result(self.start(grouped)).json(), self.ran), (2, ["charge"]))

    def test_why_names_a_running_step(self):
        released = threading.Event()
        self.addCleanup(released.set)

        def slow(job):
            return job.step("render", released.wait, WAIT)

        id = self.start(slow)
        until(lambda: "step `render` has been running" in (self.client.why(id).waits or ""))
        released.set()
        self.assertIs(self.result(id).json(), True)


class CleanUps(Case):
    def start_upload(self, error):
        errors = [error]

        def upload():
            return self.fails(errors.pop()) if errors else self.note("uploaded")

        async def uploading(job):
            await job.step("prepare", self.note, "prepare")
            try:
                return await job.step("upload", upload)
            finally:
                await job.step("tidy", self.note, "tidy")

        return self.start(uploading)

    def test_retry_later_skips_the_clean_up(self):
        deferral = RetryLater(0)
        self.assertEqual(self.result(self.start_upload(deferral)).text, "uploaded")
        self.assertEqual(self.ran, ["prepare", str(deferral), "uploaded", "tidy"])

    def test_failure_before_a_clean_up_says_how_to_retry(self):
        id = self.start_upload(OSError("down"))
        task = self.paused(id)
        self.assertRegex(task.error.splitlines()[0], "OSError: down .* retry t\\w+ --from upload`")

        self.client.retry(id, from_step="upload")
        self.assertEqual(self.result(id).text, "uploaded")
        self.assertEqual(self.ran, ["prepare", "down", "tidy", "uploaded", "tidy"])

    def test_retry_from_an_unknown_step_changes_nothing(self):
        id = self.start_upload(OSError("down"))
        before = self.paused(id)
        with self.assertRaisesRegex(QuorateError, "no step `uplaod`"):
            self.client.retry(id, from_step="uplaod")
        self.assertEqual(self.client.task(id), before)
