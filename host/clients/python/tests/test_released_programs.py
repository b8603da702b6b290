"""Behaviour that programs rely on beyond the names and signatures."""

import io
import json
import os
import subprocess
import sys
import unittest
from datetime import UTC, datetime

from waiting import WAIT, until

from quorate import Job, PermanentError, QuorateError
from quorate.testing import LocalCluster

cluster = LocalCluster(timeout=WAIT)

# The arguments are the drain timeout, and the seconds that the background task needs to stop.
BACKGROUND_WORKER = """
import asyncio, sys
from quorate import Worker

worker, tasks = Worker(drain_timeout=float(sys.argv[1])), []

async def flusher():
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(float(sys.argv[2]))
        print("flushed")

@worker.task
async def start(job):
    tasks.append(asyncio.create_task(flusher()))

worker.run()
"""


def setUpModule():
    unittest.enterModuleContext(cluster)


class Moment:
    """Stands for the type of a date library."""

    def astimezone(self, zone):
        return datetime(2100, 1, 1, tzinfo=UTC).astimezone(zone)


class Case(unittest.TestCase):
    def setUp(self):
        self.namespace = f"n{os.urandom(6).hex()}"
        self.client = cluster.client(namespace=self.namespace, timeout=WAIT)

    def serve(self, handler):
        worker = cluster.worker(namespace=self.namespace)
        worker.task("work")(handler)
        cluster.start(worker)
        self.addCleanup(worker.stop)


class LooseTypes(Case):
    def record(self, **options):
        return self.client.task(self.client.submit("nobody", **options)).record

    def test_delay_may_round_to_zero(self):
        self.assertNotIn("not_before", self.record(delay=-0.0001)["spec"])

    def test_time_may_come_from_a_date_library(self):
        self.assertEqual(self.record(deadline=Moment())["spec"]["deadline"], 4_102_444_800_000_000)

    def test_timeout_of_none_is_that_of_the_client(self):
        self.serve(lambda job: job.text)
        with self.assertNoLogs("quorate", "WARNING"):
            client = cluster.client(namespace=self.namespace, timeout=None)
            self.assertEqual(client.call("work", "a", timeout=WAIT).text, "a")
            self.assertEqual(self.client.call("work", "b", timeout=None).text, "b")

    def test_blob_may_be_a_file(self):
        digest = self.client.put_blob(io.BytesIO(b"content"))
        self.assertEqual(self.client.get_blob(digest), b"content")


class PermanentErrors(Case):
    def test_message_is_the_whole_text(self):
        class Rejected(PermanentError):
            pass

        def reject(job: Job):
            raise Rejected(job.text) from ValueError("a cause")

        self.serve(reject)
        for message in (json.dumps({"field": "age"}), json.dumps({"field": "age"}, indent=2)):
            with self.assertLogs("quorate", "WARNING") as logged:
                task = self.client.wait(self.client.submit("work", message), timeout=WAIT)
                with self.assertRaises(QuorateError) as raised:
                    self.client.call("work", message, timeout=WAIT)
                until(lambda id=task.id, lines=logged.output: any(id in line for line in lines))

            self.assertEqual(task.error, f"Rejected: {message}")
            self.assertIn(f"Rejected: {message}", str(raised.exception))
            self.assertIn("in reject", next(line for line in logged.output if task.id in line))

    def test_misuse_of_the_library_keeps_its_trace(self):
        def misuse(job: Job):
            job.first([])

        self.serve(misuse)
        with self.assertLogs("quorate", "WARNING") as logged:
            task = self.client.wait(self.client.submit("work"), timeout=WAIT)
            until(lambda: logged.output)
        self.assertIn("in misuse", task.error)


class BackgroundTasks(Case):
    def output_after_sigterm(self, drain_timeout, needed):
        settings = {"URL": cluster.url, "TOKEN": cluster.token, "NAMESPACE": self.namespace}
        worker = subprocess.Popen(
            [sys.executable, "-c", BACKGROUND_WORKER, str(drain_timeout), str(needed)],
            env=os.environ | {f"QUORATE_{name}": value for name, value in settings.items()},
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
        )
        self.enterContext(worker)
        self.addCleanup(worker.kill)
        self.client.result(self.client.submit("start"), timeout=WAIT)

        worker.terminate()
        output, _ = worker.communicate(timeout=WAIT)
        self.assertEqual(worker.returncode, 0)
        return output

    def test_task_gets_the_drain_timeout_to_stop(self):
        self.assertEqual(self.output_after_sigterm(drain_timeout=600, needed=2.5), "flushed\n")

    def test_task_gets_no_more_than_the_drain_timeout(self):
        self.assertEqual(self.output_after_sigterm(drain_timeout=0.1, needed=600), "")
