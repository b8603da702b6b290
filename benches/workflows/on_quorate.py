"""The workflow on Quorate, and longer ones that show how its cost grows."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import servers
from quorate import AsyncClient, Job, Worker
from workload import STEPS, TIMEOUT, Workflow, check, expected_result, new_input, transform


async def step(value: str, index: int) -> str:
    return transform(value, index)


async def steps(job: Job) -> str:
    request = job.json()
    value: str = request["value"]
    for index in range(request["count"]):
        value = await job.step(f"step/{index}", step, value, index)
    return value


async def parent(job: Job) -> list[str]:
    request = job.json()
    children = [
        job.spawn(f"child/{index}", "child", {"value": request["value"], "index": index})
        for index in range(request["count"])
    ]
    return [result.text for result in await job.all(children)]


async def child(job: Job) -> str:
    return transform(**job.json())


@asynccontextmanager
async def connect(folder: Path, concurrency: int) -> AsyncIterator[AsyncClient]:
    """Starts a cluster and a worker, and yields a client."""
    with servers.quorate(folder) as cluster:
        urls, token = cluster.urls, cluster.token
        worker = Worker(concurrency=concurrency, url=urls, token=token, namespace="default")
        worker.task(steps)
        worker.task(parent)
        worker.task(child)
        async with asyncio.TaskGroup() as group:
            group.create_task(worker.serve(handle_signals=False))
            try:
                async with AsyncClient(urls, token=token, namespace="default") as client:
                    yield client
            finally:
                worker.stop()


@asynccontextmanager
async def start(folder: Path, concurrency: int) -> AsyncIterator[Workflow]:
    async with connect(folder, concurrency) as client:

        async def run(value: str) -> str:
            return (await client.run("steps", {"value": value, "count": STEPS})).text

        yield run


async def time_writes(client: AsyncClient, count: int) -> float:
    """Returns the seconds that `count` sequential key writes take."""
    value, started = new_input(), time.perf_counter()
    for index in range(count):
        await client.put(f"key/{index}", value)
    seconds = time.perf_counter() - started
    stored = {entry.key: entry.text for entry in (await client.keys("key/")).entries}
    check(stored, {f"key/{index}": value for index in range(count)})
    return seconds


async def time_steps(client: AsyncClient, count: int) -> float:
    """Returns the seconds from submission to result of a workflow with `count` steps."""
    value, started = new_input(), time.perf_counter()
    task = await client.submit("steps", {"value": value, "count": count})
    result = await client.result(task, timeout=TIMEOUT)
    seconds = time.perf_counter() - started
    check(result.text, expected_result(value, count))
    return seconds


async def time_children(client: AsyncClient, count: int) -> float:
    """Returns the seconds from submission to result of a workflow that joins `count` children."""
    value, started = new_input(), time.perf_counter()
    task = await client.submit("parent", {"value": value, "count": count})
    result = await client.result(task, timeout=TIMEOUT)
    seconds = time.perf_counter() - started
    check(result.json(), [transform(value, index) for index in range(count)])
    return seconds
