"""Runs `quorate dev`, and reads its nodes' CPU time."""

import asyncio
import json
import tempfile
import time
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from pathlib import Path
from subprocess import PIPE
from typing import Any

from connection import Connection


class Cluster:
    def __init__(self, dev_pid: int, url: str, token: str) -> None:
        threads = Path(f"/proc/{dev_pid}/task").glob("*/children")
        self._nodes = [int(pid) for children in threads for pid in children.read_text().split()]
        self._url = url
        self._token = token
        self._held: list[tuple[Connection, asyncio.Task[Any]]] = []

    async def connect(self) -> Connection:
        return await Connection.open(self._url, self._token)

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


@asynccontextmanager
async def start(binary: Path, nodes: int) -> AsyncIterator[Cluster]:
    with tempfile.TemporaryDirectory() as home:
        flags = ["--nodes", str(nodes), "--data", "data", "--output", "json"]
        dev = await asyncio.create_subprocess_exec(
            binary.resolve(), "dev", *flags, stdout=PIPE, cwd=home, env={"HOME": home}
        )
        cluster = None
        try:
            assert dev.stdout is not None
            line = await dev.stdout.readline()
            if not line:
                raise RuntimeError(f"`{binary} dev` did not start")

            started = json.loads(line)
            cluster = Cluster(dev.pid, started["urls"][0], started["token"])
            yield cluster
        finally:
            if cluster:
                cluster.release()
            if dev.returncode is None:
                dev.terminate()
            await dev.wait()
