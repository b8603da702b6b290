"""The workflow on Restate. One request to the ingress starts it and returns its result."""

import asyncio
import itertools
import time
import uuid
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import granian.server.embed
import hypercorn.asyncio
import restate

import servers
from workload import STEPS, Workflow, new_input, transform

# Seconds that the cluster gets to elect its leaders and to learn of the service.
_READY_TIMEOUT = 120

steps = restate.Workflow("steps")


async def step(value: str, index: int) -> str:
    return transform(value, index)


@steps.main(name="run")
async def run_steps(context: restate.WorkflowContext, value: str) -> str:
    for index in range(STEPS):
        value = await context.run_typed(f"step/{index}", step, value=value, index=index)
    return value


@asynccontextmanager
async def with_hypercorn(port: int) -> AsyncIterator[None]:
    config = hypercorn.Config()
    config.bind = [f"{servers.HOST}:{port}"]
    config.loglevel = "WARNING"
    # The defaults would limit the concurrency, and close a connection with running workflows.
    config.h2_max_concurrent_streams = config.keep_alive_max_requests = 2**31 - 1

    stopping = asyncio.Event()
    serve = hypercorn.asyncio.serve(restate.app([steps]), config, shutdown_trigger=stopping.wait)
    serving = asyncio.create_task(serve)
    try:
        yield
    finally:
        stopping.set()
        await serving


@asynccontextmanager
async def with_granian(port: int) -> AsyncIterator[None]:
    server = granian.server.embed.Server(
        restate.app([steps]), servers.HOST, port, interface="asginl", log_enabled=False
    )
    serving = asyncio.create_task(server.serve())
    try:
        yield
    finally:
        server.stop()
        await serving


@asynccontextmanager
async def start(
    folder: Path, concurrency: int, *, serve: Callable[[int], AbstractAsyncContextManager[None]]
) -> AsyncIterator[Workflow]:
    """`serve` runs the service's HTTP/2 server on a port."""
    port = servers.free_port()
    # Restate's own client uses httpx. This is the library that Quorate's client uses.
    session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=concurrency))
    async with session, serve(port):
        with servers.restate(folder) as cluster:
            await deploy(cluster, servers.url_of(port))
            ingresses = itertools.cycle(cluster.ingresses)

            async def run(value: str) -> str:
                return str(await _post(session, _new_run(next(ingresses)), value))

            yield run


async def deploy(cluster: servers.Restate, service: str) -> None:
    """Registers the service at this URL, and waits until every node can run its workflow."""
    deadline = time.monotonic() + _READY_TIMEOUT
    async with aiohttp.ClientSession() as session:
        while True:
            try:
                await _post(session, f"{cluster.admin}/deployments", {"uri": service})
                for ingress in cluster.ingresses:
                    await _post(session, _new_run(ingress), new_input())
                return
            except (aiohttp.ClientError, RuntimeError):
                if time.monotonic() > deadline:
                    raise
                await asyncio.sleep(0.2)


def _new_run(ingress: str) -> str:
    return f"{ingress}/steps/{uuid.uuid4().hex}/run"


async def _post(session: aiohttp.ClientSession, url: str, body: object) -> Any:
    async with session.post(url, json=body) as response:
        if not response.ok:
            raise RuntimeError(f"{url} answered {response.status}: {await response.text()}")
        return await response.json()
