"""Deploys an interpreter's source to the node's sandbox, in place of starting a process."""

import asyncio
import os
import tempfile
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from releases import FIRST, copy_sources

# Enough for the runs that a driver starts at once, and for their children.
INSTANCES = 20


@dataclass(frozen=True)
class Sandbox:
    """What it takes to deploy to the checker's node."""

    quorate: str
    url: str
    token: str
    # The unused ones among the ports that the node lets its agents reach.
    ports: list[int]

    @contextmanager
    def port(self) -> Iterator[int]:
        port = self.ports.pop()
        try:
            yield port
        finally:
            self.ports.insert(0, port)


@dataclass(frozen=True)
class Source:
    entry: Path
    sandbox: Sandbox
    release: str = FIRST


class Deployment:
    """Each has a name of its own. Under one name, a run would stay with the code that began it."""

    def __init__(self, source: Source, namespace: str, log: int) -> None:
        self._source = source
        self._namespace = namespace
        self._log = log
        self._name = f"replay-{uuid.uuid4().hex[:8]}"
        self._removal: asyncio.Task[None] | None = None

    @classmethod
    async def start(cls, source: Source, settings: dict[str, str], log: int) -> "Deployment":
        deployment = cls(source, settings["QUORATE_NAMESPACE"], log)
        url = settings["REPLAY_URL"]
        env = {name: it for name, it in settings.items() if name.startswith("REPLAY_") and it}
        flags = [f"--env={name}={it}" for name, it in env.items()]
        flags += ["--name", deployment._name, "--http", url.removeprefix("http://")]
        flags += ["--concurrency", str(INSTANCES)]

        with tempfile.TemporaryDirectory() as stage:
            copy_sources(source.entry, Path(stage), source.release)
            await deployment._run("deploy", str(Path(stage, source.entry.name)), *flags)
        return deployment

    def drain(self) -> None:
        self._removal = self._removal or asyncio.create_task(self._run("undeploy", self._name))

    async def drained(self) -> None:
        assert self._removal
        await self._removal

    async def kill(self) -> None:
        self.drain()
        await self.drained()

    async def _run(self, *arguments: str) -> None:
        sandbox = self._source.sandbox
        env = {name: it for name, it in os.environ.items() if not name.startswith("QUORATE_")}
        env |= {"QUORATE_URL": sandbox.url, "QUORATE_TOKEN": sandbox.token}
        line = [sandbox.quorate, "agent", *arguments, "-n", self._namespace, "--timeout", "15m"]
        process = await asyncio.create_subprocess_exec(
            *line, env=env, stdout=self._log, stderr=self._log
        )
        assert await process.wait() == 0, f"`quorate agent {arguments[0]}` has failed"
