"""A worker's drain repeats no step and loses no call."""

import asyncio
import tempfile
import threading
import unittest
from contextlib import suppress
from pathlib import Path
from unittest import mock

import test_merging
import test_workflows
from test_worker_requests import work
from test_workflows import cluster
from waiting import WAIT, until

from quorate import StepFailed, Worker, _runner


def setUpModule():
    unittest.enterModuleContext(cluster)


class Workflows(test_workflows.Case):
    def serve_old(self, handler, drain_timeout=10 * WAIT, **settings):
        worker = cluster.worker(namespace=self.namespace, drain_timeout=drain_timeout)
        worker.task(handler, strict=True, **settings)
        cluster.start(worker)
        return worker

    def stop(self, worker):
        """Returns the worker's drain, once that has begun."""
        drain = worker._stop_runner.__self__._drain
        worker.stop()
        until(lambda: drain.has_begun)
        return drain

    def replace(self, worker, handler):
        """Returns once the worker knows of its successor."""
        self.serve(handler, strict=True)
        self.enterContext(mock.patch("quorate._drain._LOOKUP_TIMEOUT", WAIT))
        [gate] = self.stop(worker)._gates
        until(lambda: gate.has_successor)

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

        old = self.serve_old(steps, drain_timeout=WAIT)
        id = self.submit("steps", attempts=1)
        until(lambda: self.ran)
        self.stop(old).on_step("steps", WAIT / 2)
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


class Calls(test_merging.Case):
    async def test_call_that_crosses_the_drain_is_answered(self):
        self.enterContext(mock.patch.object(_runner, "_PAUSE_WAIT", WAIT, create=True))
        self.enterContext(mock.patch.object(_runner, "_BEAT", WAIT))
        worker = Worker(url=self.urls[0], token="unchecked", drain_timeout=WAIT)
        worker.task("echo")(lambda job: job.text)
        serving = asyncio.create_task(worker.serve(handle_signals=False))
        (await self.next()).answer({"id": 7, "incarnation": 1})

        poll = await self.next()
        worker.stop()
        paused = await self.next()
        self.assertEqual((paused.http.method, paused.body["max_calls"]), ("POST", 0))

        call = {"id": "c1", "input": {"text": "hi"}, "content_type": "text/plain", "reply": True}
        call |= {"deadline_ms": WAIT * 1000, "attempt": 1, "trace": test_merging.TRACE}
        poll.answer(work(calls=[call]))
        for path in ("/v1/calls/c1/reply", "/v1/agents/7"):
            request = await self.next()
            self.assertEqual(request.http.path, path)
            request.answer(None, 204)
        await serving
