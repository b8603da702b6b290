"""Attempts that wait at a gate of gates.py, and ones that misbehave beside them.

The input of each task is the name of its gate. neighbours.ts has the same handlers.
"""

import asyncio
import os
import uuid
from contextlib import suppress
from urllib.request import urlopen

import httpx

from quorate import Job, StepFailed, Worker

INSTANCE = uuid.uuid4().hex

worker = Worker(concurrency=16)
started: list[str] = []


def address(job: Job) -> str:
    return f"{os.environ['GATES_URL']}/{job.text}/{INSTANCE}"


async def visit(job: Job) -> None:
    async with httpx.AsyncClient(timeout=None) as http:
        await http.get(address(job))


@worker.task("hold")
async def hold(job: Job) -> str:
    started.append(job.text)
    await job.step("visit", visit, job)
    return INSTANCE


@worker.task("started")
async def list_started(_job: Job) -> list[str]:
    return started


@worker.task("interruptible")
async def interruptible(job: Job) -> None:
    await job.step("visit", visit, job, interruptible=True)


@worker.task("impatient")
async def impatient(job: Job) -> str:
    try:
        await job.step("visit", visit, job, timeout=2)
    except StepFailed:
        return "timed out"
    return "answered"


@worker.task("suspend")
async def suspend(job: Job) -> None:
    await job.step("visit", visit, job)
    await job.signal("resume")


@worker.task("stubborn")
async def stubborn(job: Job) -> None:
    await visit(job)
    while True:
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()


@worker.task("block")
async def block(job: Job) -> None:
    await job.step("visit", lambda: urlopen(address(job)).close())


@worker.task("loop")
async def loop(job: Job) -> None:
    await visit(job)
    print("looping", flush=True)
    while True:
        pass


@worker.task("exhaust")
async def exhaust(job: Job) -> None:
    await visit(job)
    hoard = []
    while True:
        hoard.append(bytearray(16 << 20))


@worker.task("trap")
async def trap(job: Job) -> None:
    await visit(job)
    os.abort()


worker.run()
