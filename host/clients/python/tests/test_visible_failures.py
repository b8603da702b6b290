"""A failure shows in the worker's log, and in the call that waits for its run."""

import ctypes
import logging
import logging.handlers
import unittest
from unittest import mock

from deploying import FEW_ATTEMPTS, Case, cluster
from waiting import WAIT, until

from quorate import StepFailed, TimedOutError


def setUpModule():
    unittest.enterModuleContext(cluster)


def call_bank():
    raise ConnectionError("the bank is down")


def pay(job):
    return job.step("charge", call_bank)


class Logged(Case):
    def setUp(self):
        super().setUp()
        log = logging.getLogger("quorate")
        self.handler = logging.handlers.BufferingHandler(10_000)
        self.enterContext(mock.patch.multiple(log, disabled=False, handlers=[self.handler]))

    def logged(self, text, task=""):
        """The worker of an earlier test may still be logging, so a test can name its task."""
        lines = map(logging.Formatter().format, list(self.handler.buffer))
        return [line for line in lines if text in line and task in line]


class Workers(Logged):
    def test_ten_minutes_of_retries_log_each_stack_once(self):
        self.flow(pay)
        id = self.begin()
        self.skip_time(600)

        self.assertGreater(self.client.task(id).attempts, 10)
        [ending] = until(lambda: self.logged("task failed", id))
        [stack] = self.logged("in call_bank", id)
        self.assertRegex(stack, f"^{id}: the step `charge` failed")
        self.assertRegex(ending, f"^{id}: task failed: StepFailed")

    def test_step_that_is_retried_and_caught_is_logged_with_its_stack(self):
        def flow(job):
            try:
                job.step("charge", call_bank, retries=5, backoff=0)
            except StepFailed:
                return "caught"

        self.flow(flow)
        id = self.begin()
        self.assertEqual(self.result(id).text, "caught")
        self.assertEqual(len(until(lambda: self.logged("in call_bank", id))), 1)


class Waits(Logged):
    def setUp(self):
        super().setUp()
        self.enterContext(mock.patch("quorate._failing_runs._READ_TIMEOUT", WAIT))

    def assert_timeout_names(self, id, text):
        with self.assertRaisesRegex(TimedOutError, text):
            self.client.result(id, timeout=0.1)

    def test_timeout_names_the_failing_step_and_then_the_pause(self):
        self.flow(pay)
        id = self.client.submit("flow", **FEW_ATTEMPTS)
        self.failing(id, "charge")
        self.assert_timeout_names(id, "failing at the step 'charge': ConnectionError: the bank")

        self.skip_time(3600)
        self.assert_timeout_names(id, "is paused: .*the bank is down")

    def test_timeout_names_a_failing_child(self):
        self.deploy(tasks={"flow": lambda job: job.spawn("pay", "pay").result(), "pay": pay})
        id = self.begin()
        self.skip_time(3600)
        self.assert_timeout_names(id, "its descendant t.* is paused: .*the bank is down")

    def test_timeout_names_the_failing_turn_ahead(self):
        session = self.chat(lambda job, message: pay(job))
        first, second = session.send("a"), session.send("b")
        self.failing(first, "charge")
        self.assert_timeout_names(second, f"the turn {first} is ahead of it.*the bank is down")

    def test_wait_without_a_timeout_reports_once_and_goes_on(self):
        def charge():
            if not self.logged("still waiting"):
                call_bank()
            return "paid"

        self.flow(lambda job: job.step("charge", charge))
        self.assertEqual(self.client.run("flow", backoff=0.5, backoff_max=0.5).text, "paid")
        [report] = self.logged("still waiting")
        self.assertIn("the step 'charge': ConnectionError: the bank is down", report)


class Drains(Logged):
    def test_drain_lasts_ten_minutes_and_reports_its_progress(self):
        may_end = self.latch()
        self.flow(lambda job: job.step("slow", lambda: self.note(may_end.wait())))
        id = self.begin()
        until(lambda: "$running/slow" in self.journal(id))

        self.deployed.stop()
        [progress, *_] = until(lambda: self.logged("draining; ", id))
        self.assertRegex(progress, f"1 running, for at most (600|5[0-9][0-9]) s more: {id}")

        may_end.set()
        until(lambda: not self.deployed._registered.is_set())
        self.assertEqual((self.ended(id).state, self.ran), ("completed", [True]))


class ChildProcesses(Logged):
    def test_failing_step_is_logged_by_the_worker(self):
        self.flow(pay, process=True)
        id = self.begin()
        [line, *_] = until(lambda: self.logged("the step `charge` failed", id))
        self.assertIn("in call_bank", line)

    def test_step_that_holds_the_gil_is_noted_as_running(self):
        self.flow(lambda job: job.step("hog", ctypes.PyDLL(None).sleep, WAIT), process=True)
        id = self.begin()
        until(lambda: "$running/hog" in self.journal(id))
        self.client.cancel(id, grace=0)
