"""Drives a Node.js process that is both the worker and the clients. See workload.mjs."""

import asyncio
import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import on_restate
import servers
from workload import STEPS, TIMEOUT, VALUE_BYTES, ClosedLoop

# One line has the latencies of a whole round.
_LINE_BYTES_MAX = 1 << 28


class _Program:
    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    async def read(self, timeout: float = TIMEOUT) -> Any:
        assert self._process.stdout
        line = await asyncio.wait_for(self._process.stdout.readline(), timeout)
        if not line:
            raise RuntimeError(f"Node.js exited with code {await self._process.wait()}")
        return json.loads(line)

    async def closed_loop(self, clients: int, seconds: float) -> list[float]:
        assert self._process.stdin
        request = json.dumps({"clients": clients, "seconds": seconds})
        self._process.stdin.write(f"{request}\n".encode())
        return list(await self.read(seconds + TIMEOUT))


@asynccontextmanager
async def _program(name: str, folder: Path, **settings: object) -> AsyncIterator[_Program]:
    process = await asyncio.create_subprocess_exec(
        "node",
        Path(os.environ["NODE_PROGRAMS"], name),
        env={
            "PATH": os.environ["PATH"],
            "HOME": str(folder),
            "RESTATE_LOGGING": "ERROR",
            "SETTINGS": json.dumps({"steps": STEPS, "valueBytes": VALUE_BYTES, **settings}),
        },
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        limit=_LINE_BYTES_MAX,
    )
    try:
        yield _Program(process)
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()


@asynccontextmanager
async def quorate(folder: Path, concurrency: int) -> AsyncIterator[ClosedLoop]:
    with servers.quorate(folder) as cluster:
        async with _program(
            "on-quorate.mjs", folder, url=cluster.urls, token=cluster.token, concurrency=concurrency
        ) as program:
            yield program.closed_loop


@asynccontextmanager
async def restate(folder: Path, concurrency: int) -> AsyncIterator[ClosedLoop]:
    with servers.restate(folder) as cluster:
        async with _program("on-restate.mjs", folder, ingresses=cluster.ingresses) as program:
            await on_restate.deploy(cluster, await program.read())
            yield program.closed_loop
