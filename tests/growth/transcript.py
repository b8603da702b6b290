"""One chat with a long transcript, which must be whole afterwards. Also the worker that writes it."""

import asyncio
import sys
import time
from collections.abc import Iterator
from typing import Any

from quorate import AsyncClient, Job, Worker

from .chats import text
from .servers import Cluster

EVENT_BYTES = 10_000
STEP_EVENTS = 25
STEPS_PER_MB = 1_000_000 // (STEP_EVENTS * EVENT_BYTES)
TIMEOUT_SECONDS = 900
MIB = 1 << 20


def event(nth: int) -> str:
    return text(f"transcript event {nth}", EVENT_BYTES)


def turns(steps: int) -> Iterator[dict[str, int]]:
    """One turn has half of all steps, and each of the others has one."""
    half = steps // 2
    yield {"first": 0, "steps": half}
    yield from ({"first": step, "steps": 1} for step in range(half, steps))


async def take_turn(job: Job, message: dict[str, Any]) -> None:
    async def speak(step: int) -> None:
        for nth in range(step * STEP_EVENTS, (step + 1) * STEP_EVENTS):
            job.emit(event(nth))

    for step in range(message["first"], message["first"] + message["steps"]):
        await job.step(f"step {step}", speak, step)


def connect(cluster: Cluster) -> AsyncClient:
    urls = cluster.client_env()["QUORATE_URL"]
    return AsyncClient(urls, token=cluster.token, timeout=TIMEOUT_SECONDS)


async def write(cluster: Cluster, steps: int) -> None:
    env = cluster.client_env() | {"PYTHONPATH": ":".join(sys.path)}
    worker = await asyncio.create_subprocess_exec(sys.executable, "-m", __name__, env=env)
    try:
        async with connect(cluster) as client:
            for message in turns(steps):
                task = await client.session("chat", "long").send(message)
                await client.result(task, timeout=TIMEOUT_SECONDS)
    finally:
        worker.kill()
        await worker.wait()


async def check(cluster: Cluster, steps: int) -> None:
    count = 0
    async with connect(cluster) as client:
        async for stored in client.session("chat", "long").events(follow=False):
            if stored.kind != "data":
                continue
            if stored.json() != event(count):
                raise AssertionError(f"event {count} is missing")
            count += 1

    if count != steps * STEP_EVENTS:
        raise AssertionError(f"the chat has {count} of {steps * STEP_EVENTS} events")


def report(step: str, began: float, cluster: Cluster) -> None:
    kept, in_memory = (
        cluster.metric(cluster.servers[0], f"quorate_session_{name}_bytes") / MIB
        for name in ("event", "memory")
    )
    print(
        f"{step}: {time.monotonic() - began:.0f} s, peak memory {cluster.take_peak() / MIB:.0f} MiB,"
        f" {kept:.0f} MiB of events, {in_memory:.0f} of them in memory",
        flush=True,
    )


async def run(megabytes: int, cluster: Cluster) -> None:
    steps = megabytes * STEPS_PER_MB
    began = time.monotonic()
    cluster.create()
    await write(cluster, steps)
    await check(cluster, steps)
    report(f"one chat of {megabytes} MB of events, and whole", began, cluster)

    began = time.monotonic()
    cluster.restart()
    await check(cluster, steps)
    report("all restarted, and the chat whole", began, cluster)


if __name__ == "__main__":
    transcriber = Worker()
    transcriber.session("chat")(take_turn)
    transcriber.run()
