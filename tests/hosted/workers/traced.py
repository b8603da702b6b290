"""Requests to the gates of gates.py, inside and outside steps. traced.ts has the same handlers.

Each gate's name is the job's input and a word.
"""

import asyncio
import os
import uuid
from urllib.request import urlopen

import httpx

from quorate import Job, Worker

INSTANCE = uuid.uuid4().hex
OWN_HEADER = "00-11111111111111111111111111111111-2222222222222222-01"

worker = Worker(concurrency=16)
http = httpx.AsyncClient(timeout=None)
released = asyncio.Event()
strays: list[asyncio.Task[None]] = []


def address(job: Job, word: str) -> str:
    return f"{os.environ['GATES_URL']}/{job.text}-{word}/{INSTANCE}"


async def visit(job: Job, *words: str) -> None:
    for word in words:
        await http.get(address(job, word))


@worker.task("flow")
async def flow(job: Job) -> None:
    failures = [ValueError(f"{os.environ['KEY']} is down")]

    async def flaky() -> None:
        if failures:
            raise failures.pop()

    def plain() -> None:
        urlopen(address(job, "plain")).close()

    await asyncio.gather(
        job.step("left", visit, job, "held", "resumed"), job.step("right", visit, job, "right")
    )
    await job.step("plain", plain)
    await job.step("flaky", flaky, retries=1, backoff=0.001)

    await job.signal("go")
    await visit(job, "outside")
    await http.get(address(job, "own"), headers={"traceparent": OWN_HEADER})


@worker.task("visit")
async def visit_once(job: Job) -> None:
    await visit(job, "call")


@worker.task("leave")
async def leave(job: Job) -> None:
    async def stray() -> None:
        await released.wait()
        await visit(job, "stray")

    strays.append(asyncio.create_task(stray()))


@worker.task("release")
async def release(_job: Job) -> None:
    released.set()
    await strays.pop()


worker.run()
