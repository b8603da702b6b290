"""The compiled core: when it is loaded, what it outlasts, and what its failure does."""

import asyncio
import logging
import os
import subprocess
import sys
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

from test_workflows import Case, cluster
from waiting import WAIT, until

from quorate import QuorateError

# Longer than a lease, which lasts ten seconds by default.
BLOCKED_SECONDS = 13

BLOCKED_WORKER = f"""
import ctypes, sys, time
from quorate import Worker

worker = Worker(concurrency=2)

def charge():
    with open(sys.argv[2], "a") as log:
        print("charged", file=log)
    # A function of `PyDLL` keeps the GIL.
    (ctypes.PyDLL(None).sleep if sys.argv[1] == "gil" else time.sleep)({BLOCKED_SECONDS})

async def charge_on_the_loop():
    charge()

@worker.task(sys.argv[1])
async def order(job):
    await job.step("charge", charge if sys.argv[1] == "gil" else charge_on_the_loop)
    return job.attempt

worker.run()
"""


def setUpModule():
    unittest.enterModuleContext(cluster)


def run_python(program):
    return subprocess.check_output([sys.executable, "-c", program], text=True, timeout=WAIT)


class Imports(unittest.TestCase):
    def loaded_by(self, program):
        return set(run_python(f"{program}\nimport sys\nprint(*sys.modules)").split())

    def test_package_alone_loads_none_of_its_modules(self):
        loaded = self.loaded_by("import quorate")
        self.assertEqual({name for name in loaded if name.startswith("quorate.")}, set())

    def test_client_loads_no_core(self):
        program = (
            f"import quorate\nquorate.Client({cluster.url!r}, token={cluster.token!r}).agents()"
        )
        self.assertEqual(self.loaded_by(program) & {"_quorate_core", "quorate._worker"}, set())

    def test_worker_loads_no_http_client(self):
        loaded = self.loaded_by("from quorate import Job, Worker")
        self.assertEqual(loaded & {"aiohttp", "quorate._transport"}, set())

    def test_worker_without_the_core_says_how_to_build_it(self):
        worker = cluster.worker()
        worker.task("echo")(lambda job: job.text)

        is_missing = mock.patch.dict(sys.modules, _quorate_core=None)
        with is_missing, self.assertRaisesRegex(QuorateError, "rustup.rs.*pip install") as raised:
            worker.run()
        self.assertEqual(raised.exception.kind, "config")


class BlockedHandlers(Case):
    def test_step_that_blocks_the_loop_or_holds_the_gil_runs_once(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        variables = {
            "QUORATE_URL": cluster.url,
            "QUORATE_TOKEN": cluster.token,
            "QUORATE_NAMESPACE": self.namespace,
        }

        ids = {}
        for how in ("loop", "gil"):
            command = [sys.executable, "-c", BLOCKED_WORKER, how, folder / how]
            process = subprocess.Popen(
                command, env=os.environ | variables, stderr=subprocess.DEVNULL
            )
            self.enterContext(process)
            self.addCleanup(process.kill)
            ids[how] = self.client.submit(how)

        for how, id in ids.items():
            self.assertEqual(self.result(id).json(), 1)
            self.assertEqual((folder / how).read_text(), "charged\n")

    def test_handler_that_blocks_the_loop_sees_its_cancellation(self):
        async def spin(job):
            self.note("began")
            self.note(job.wait_cancelled(WAIT))

        id = self.start(spin)
        until(lambda: self.ran)
        self.client.cancel(id, grace=0)
        until(lambda: len(self.ran) == 2)
        self.assertEqual(self.ran, ["began", True])

    def test_thread_gets_its_step_while_the_loop_waits_for_it(self):
        async def joining(job):
            with ThreadPoolExecutor(1) as pool:
                return pool.submit(job.step, "double", lambda: 2 * 21).result()

        self.assertEqual(self.result(self.start(joining)).json(), 42)


class ChildProcesses(Case):
    def test_job_has_its_fairness_key_also_in_a_child_process(self):
        def keyed(job):
            return job.fairness_key

        self.serve(keyed, process=True)
        self.assertEqual(self.result(self.submit("keyed", fairness_key="key")).text, "key")

    def test_async_handler_in_a_child_waits_for_its_started_step(self):
        async def forgetful(job):
            job.start.step("audit", asyncio.sleep, 0, "audited")

        self.serve(forgetful, process=True)
        id = self.submit("forgetful")
        self.result(id)
        self.assertEqual(self.journal(id)["audit"].value.json(), "audited")


class Loops(Case):
    def test_step_outlives_the_loop_that_started_it(self):
        def forgetful(job):
            async def start():
                job.start.step("audit", self.note, "audited")

            asyncio.run(start())

        self.result(self.start(forgetful))
        self.assertEqual(self.ran, ["audited"])

    def test_loop_without_readers_gets_the_news(self):
        """The default loop on Windows is one."""
        loop_class = asyncio.SelectorEventLoop
        self.enterContext(
            mock.patch.object(loop_class, "add_reader", side_effect=NotImplementedError)
        )

        async def double(job):
            return await job.step("double", lambda: 2 * job.json())

        self.assertEqual(self.result(self.start(double, 21)).json(), 42)


class Failures(Case):
    def test_log_filter_that_raises_loses_no_news(self):
        def flaky(job):
            return job.step("flaky", lambda: 1 / len(self.note(self.ran[:])), retries=1, backoff=0)

        log = logging.getLogger("quorate")
        self.enterContext(mock.patch.multiple(log, disabled=False, filters=[lambda _: 1 / 0]))
        self.assertEqual(self.result(self.start(flaky)).json(), 1)

    def test_failure_of_the_core_ends_the_worker_and_another_continues_its_run(self):
        async def order(job):
            await job.step("charge", self.note, "charge")
            if job.attempt == 1:
                job._execution._layer.link.send("not a batch", b"")
            await job.step("ship", self.note, "ship")

        broken = cluster.worker("shop", namespace=self.namespace)
        broken.task(order)
        id = self.submit("order")
        with self.assertRaisesRegex(QuorateError, "worker core") as raised:
            broken.run()
        self.assertEqual((raised.exception.kind, self.ran), ("internal", ["charge"]))

        # A registration under the same name ends the lease of the broken worker.
        restarted = cluster.worker("shop", namespace=self.namespace)
        restarted.task(order)
        cluster.start(restarted)
        self.addCleanup(restarted.stop)

        self.result(id)
        self.assertEqual(self.ran, ["charge", "ship"])
