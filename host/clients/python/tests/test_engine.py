"""The replay engine needs nothing but a `Link`."""

import asyncio
import json
import subprocess
import sys
import unittest
from contextlib import closing
from pathlib import Path

from memory_link import MemoryLink
from waiting import WAIT

import quorate
from quorate import Job
from quorate._execution import InProcess
from quorate._values import from_inline
from quorate._workflow.engine import Engine
from quorate._workflow.journal import AttemptEnded, Journal
from quorate._workflow.run import Run
from quorate._workflow.settings import Settings

# An empty package stands in for `quorate`, whose `__init__` exports the HTTP client too.
IMPORT_THE_ENGINE = """
import importlib, pkgutil, sys, types

package = sys.modules["quorate"] = types.ModuleType("quorate")
package.__path__ = [sys.argv[1]]

for module in pkgutil.iter_modules([f"{sys.argv[1]}/_workflow"]):
    importlib.import_module(f"quorate._workflow.{module.name}")
import quorate._execution, quorate._job

print(*sys.modules)
"""


class Imports(unittest.TestCase):
    def test_engine_imports_no_http_client(self):
        command = [sys.executable, "-c", IMPORT_THE_ENGINE, Path(quorate.__file__).parent]
        loaded = set(subprocess.check_output(command, text=True, timeout=WAIT).split())

        self.assertIn("quorate._workflow.run", loaded)
        ours = {f"quorate.{name}" for name in ("_client", "_connection", "_config", "_transport")}
        self.assertEqual(loaded & {"aiohttp", "yarl", *ours}, set())


class InMemory(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        self.link = MemoryLink()
        self.engine = self.enterContext(closing(Engine(self.link, asyncio.get_running_loop())))
        self.ran = []

    def note(self, value):
        self.ran.append(value)
        return value

    async def attempt(self, handler):
        """Does a worker's part, and returns the outcome and the events that go with it."""
        token = self.link.lease()
        journal = Journal("t1", token, lambda: self.engine, release=lambda: run.close())
        run = Run(journal, Settings(is_replay=token > 1))
        job = Job(b"", "t1", "order", "text/plain", token, None, token, _run=run)

        with closing(run):
            execution = InProcess(handler, self.engine.loop, job, lambda _: None)
            outcome = await asyncio.wait_for(asyncio.wrap_future(execution.ended), WAIT)
        return outcome, run.effects.events if run.effects else []

    async def check_order(self, handler):
        suspended, _ = await self.attempt(handler)
        self.assertIsInstance(suspended.error, AttemptEnded)
        self.assertEqual((self.link.token, self.ran), (None, ["charged"]))

        self.link.fire_timer("cool-off")
        result, last_events = await self.attempt(handler)
        self.assertEqual(json.loads(result), ["charged", 100_000, "shipped"])
        self.assertEqual(self.ran, ["charged", "shipped"])
        self.assertEqual(list(self.link.entries), ["charge", "label", "cool-off", "ship"])
        self.assertEqual(len(self.link.blobs), 1)

        events = [from_inline(event["data"]) for event in self.link.stored_events + last_events]
        self.assertEqual(events, [b'"began"', b'"ended"'])

    async def test_async_workflow_suspends_and_replays(self):
        async def order(job):
            job.emit("began")
            charge = await job.step("charge", self.note, "charged")
            label = await job.step("label", lambda: "x" * 100_000)
            await job.sleep("cool-off", "1d")
            shipment = await job.step("ship", self.note, "shipped")
            job.emit("ended")
            return [charge, len(label), shipment]

        await self.check_order(order)

    async def test_blocking_workflow_suspends_and_replays(self):
        def order(job):
            job.emit("began")
            charge = job.step("charge", self.note, "charged")
            label = job.step("label", lambda: "x" * 100_000)
            job.sleep("cool-off", "1d")
            shipment = job.step("ship", self.note, "shipped")
            job.emit("ended")
            return [charge, len(label), shipment]

        await self.check_order(order)

    async def test_event_is_published_while_its_step_runs(self):
        async def chat(job):
            async def model():
                job.emit("token")
                return (await self.link.published.get()).decode()

            return await job.step("model", model)

        result, _ = await self.attempt(chat)
        self.assertEqual(result, b'"token"')
        self.assertEqual([event["in_step"] for event in self.link.stored_events], [True])
