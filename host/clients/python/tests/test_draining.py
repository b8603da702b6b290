"""A worker's drain repeats no step and loses no call."""

import asyncio
import tempfile
import threading
import unittest
from contextlib import suppress
from pathlib import Path

import test_workflows
from test_workflows import cluster
from waiting import WAIT, until

from quorate import StepFailed

LOOKUP = "POST /FindSuccessor"


def setUpModule():
    unittest.enterModuleContext(cluster)


class Workflows(test_workflows.Case):
    def serve_old(self, handler, drain_timeout=10 * WAIT, **settings):
        self.use_relay()
        worker = self.new_worker(drain_timeout=drain_timeout)
        worker.task(handler, strict=True, **settings)
        cluster.start(worker)
        return worker

    def replace(self, worker, handler):
        """Returns once the worker knows of its successor."""
        self.serve(handler, strict=True)
        worker.stop()
        # The worker asks again only after it has got the answer.
        until(lambda: self.relay.routes.count(LOOKUP) >= 2)

    def check_thirty_mails(self, **settings):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        sent = folder / "sent"
        sent.touch()

        def send(mail):
            with sent.open("a") as file:
                print(mail, file=file)
            until((folder / "go").exists)

        def mails(job):
            try:
                for number in range(30):
                    job.step(f"mail/{number}", send, f"{number} {job.attempt > 1}")
            finally:
                job.step("tidy", send, "tidy")

        old = self.serve_old(mails, **settings)
        id = self.submit("mails", attempts=1)
        until(sent.read_text)
        self.replace(old, mails)
        (folder / "go").touch()

        self.result(id)
        expected = [f"{number} {number > 0}" for number in range(30)]
        self.assertEqual(sent.read_text().splitlines(), [*expected, "tidy"])

    def test_thirty_steps_send_thirty_mails(self):
        self.check_thirty_mails()

    def test_handler_in_a_child_process_is_handed_over(self):
        self.check_thirty_mails(process=True)

    def test_last_worker_starts_no_step_that_might_be_cut(self):
        go = threading.Event()

        def steps(job):
            job.step("first", lambda: self.note("first") and go.wait(WAIT))
            job.step("second", self.note, "second")

        old = self.serve_old(steps, drain_timeout=8)
        id = self.submit("steps", attempts=1)
        until(lambda: self.ran)
        old.stop()
        # A second step that is as long as the first would now outlast the drain.
        until(lambda: old._drain_left() < 3.5)
        go.set()
        until(lambda: not old._registered.is_set())
        self.assertEqual(self.ran, ["first"])

        self.serve(steps)
        self.result(id)
        self.assertEqual(self.ran, ["first", "second"])

    def test_running_steps_and_caught_failures_are_recorded(self):
        go = threading.Event()
        caught = threading.Event()

        async def fallback(job):
            with suppress(StepFailed):
                await job.step("fails", lambda: go.wait(WAIT) and self.fails(ValueError("fails")))
            caught.set()
            return await job.step("next", lambda: job.attempt > 1)

        async def branches(job):
            slow = job.step("slow", lambda: self.note("slow") and caught.wait(WAIT))
            return await asyncio.gather(slow, fallback(job))

        old = self.serve_old(branches)
        id = self.submit("branches", attempts=1)
        until(lambda: self.ran)
        self.replace(old, branches)
        go.set()
        self.assertEqual((self.result(id).json(), self.ran), ([True, True], ["slow", "fails"]))
