"""Runs Pydantic AI's conformance suite for durable execution engines on a real node."""

import asyncio

import pytest
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun
from python.tests.waiting import WAIT

from quorate import PermanentError
from quorate.pydantic_ai import QuorateDurability, run_agent
from quorate.testing import LocalCluster


class Engine:
    """Each run ends as a dead letter, so that a retry replays its journal, or a part of it."""

    name = "Quorate"

    def __init__(self, cluster):
        self.events = True
        self._client = cluster.client()
        self._agent = None
        self._outputs = {}

        worker = cluster.worker()
        worker.task("agent")(self._handle)
        cluster.start(worker)

    async def _handle(self, job):
        try:
            output = (await run_agent(job, self._agent, job.text)).output
        except PermanentError as error:
            output = error.__cause__ or error

        # A new step makes the handler check that the replay has skipped nothing.
        for attempt in range(1, job.attempt + 1):
            await job.step(f"end-{attempt}", int)
        self._outputs[job.id] = output
        raise PermanentError("kept for a retry")

    def durability(self):
        return QuorateDurability(events=self.events)

    async def run(self, agent, prompt):
        self._agent = agent
        return await asyncio.to_thread(lambda: self._outcome(self._client.submit("agent", prompt)))

    async def recover(self, run, *, after=None):
        step = None if after is None else run.units[after]
        await asyncio.to_thread(self._client.retry, run.id, from_step=step)
        return await asyncio.to_thread(self._outcome, run.id)

    def _outcome(self, id):
        task = self._client.wait(id, timeout=WAIT)
        assert id in self._outputs, task.error

        entries = [it for it in self._client.journal(id) if not it.name.startswith(("$", "end-"))]
        units = [entry.name for entry in entries if not entry.error]
        failed = [entry.name for entry in entries if entry.error]
        return EngineRun(id, self._outputs.pop(id), units, failed=failed)


@pytest.fixture(scope="module")
def shared_engine():
    with LocalCluster() as cluster:
        yield Engine(cluster)


class TestConformance(DurableEngineSuite):
    @pytest.fixture
    def anyio_backend(self):
        return "asyncio"

    @pytest.fixture
    def engine(self, shared_engine, request):
        # The model of that test cannot stream.
        shared_engine.events = "concurrent_units" not in request.node.name
        return shared_engine
