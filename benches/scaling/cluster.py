"""Runs `quorate dev`, and reads its nodes' CPU time, memory and metrics."""

import asyncio
import json
import re
import tempfile
import time
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from subprocess import PIPE
from typing import Any

from connection import Connection


class Cluster:
    def __init__(self, dev_pid: int, url: str, token: str, data: Path) -> None:
        threads = Path(f"/proc/{dev_pid}/task").glob("*/children")
        self._nodes = [int(pid) for children in threads for pid in children.read_text().split()]
        self.url = url
        self.token = token
        self.data = data
        self._held: list[tuple[Connection, asyncio.Task[Any]]] = []

    async def connect(self) -> Connection:
        return await Connection.open(self.url, self.token)

    def hold(self, connection: Connection, reading: Coroutine[Any, Any, Any]) -> None:
        """Keeps a watch or a poll open until the cluster stops."""
        self._held.append((connection, asyncio.create_task(reading)))

    def check_held(self) -> None:
        for _connection, task in self._held:
            if task.done():
                raise RuntimeError("an idle watch or poll has ended") from task.exception()

    def release(self) -> None:
        for connection, task in self._held:
            task.cancel()
            connection.close()

    def cpu_seconds(self) -> float:
        # These are the ids of Linux's clock_getcpuclockid(3). /proc counts only in steps of 10 ms.
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self._nodes)

    def thread_seconds(self, name: str) -> float:
        """The CPU time of the nodes' threads that have this name."""
        nanoseconds = 0
        for pid in self._nodes:
            for thread in Path(f"/proc/{pid}/task").iterdir():
                # A thread of a pool may end meanwhile.
                with suppress(FileNotFoundError, ProcessLookupError):
                    if (thread / "comm").read_text().strip() == name:
                        nanoseconds += int((thread / "schedstat").read_text().split()[0])
        return nanoseconds / 1e9

    def anonymous_mib(self) -> float:
        """The anonymous RSS of the largest node."""
        status = "".join(Path(f"/proc/{pid}/status").read_text() for pid in self._nodes)
        return max(map(int, re.findall(r"RssAnon:\s*(\d+)", status))) / 1_024

    async def metric(self, name: str, labels: str = "") -> float:
        """Sums the first node's series whose labels contain this text."""
        with closing(await self.connect()) as api:
            lines = (await api.send("GET /metrics")).decode().splitlines()
        series = [line for line in lines if line.startswith(name) and labels in line]
        return sum(float(line.split()[-1]) for line in series)


@asynccontextmanager
async def start(binary: Path, nodes: int, **environment: str) -> AsyncIterator[Cluster]:
    with tempfile.TemporaryDirectory() as home:
        flags = ["--nodes", str(nodes), "--data", "data", "--output", "json"]
        dev = await asyncio.create_subprocess_exec(
            binary.resolve(),
            "dev",
            *flags,
            stdout=PIPE,
            cwd=home,
            env={"HOME": home, **environment},
        )
        cluster = None
        try:
            assert dev.stdout is not None
            line = await dev.stdout.readline()
            if not line:
                raise RuntimeError(f"`{binary} dev` did not start")

            started = json.loads(line)
            cluster = Cluster(dev.pid, started["urls"][0], started["token"], Path(home, "data"))
            yield cluster
        finally:
            if cluster:
                cluster.release()
            if dev.returncode is None:
                dev.terminate()
            await dev.wait()
