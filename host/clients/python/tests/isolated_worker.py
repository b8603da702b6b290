"""A worker with handlers in child processes, and with others that only Python can have."""

import asyncio
import ctypes
import os
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator

from quorate import Client, Job, PermanentError, RetryLater, Worker

worker, client = Worker(drain_timeout=600), Client(timeout=120)
# The children use a client that was already connected before the fork.
client.get("a/b")


def await_key(key: str) -> None:
    while not client.get(key):
        time.sleep(0.05)


@worker.task(process=True)
def hog(job: Job) -> None:
    """Starts a process of its own, and then holds the GIL for the seconds in its input."""
    grandchild = subprocess.Popen(["sleep", "600"])
    job.progress(0.5, f"{os.getppid()} {os.getpid()} {grandchild.pid}")
    ctypes.PyDLL(None).sleep(job.json())


@worker.task(process=True)
def end(job: Job) -> object:
    match job.text:
        case "signal":
            os.kill(os.getpid(), signal.SIGKILL)
        case "exit":
            os._exit(7)
        case "permanent":
            raise PermanentError("bad input")
        case "later" if job.attempt == 1:
            raise RetryLater(0)
        case "nest":
            return client.submit("nobody")
    return job.data


@worker.task(process=True)
def parts(job: Job) -> Iterator[object]:
    yield str(os.getpid())
    await_key(job.text)
    yield {"n": 1}


@worker.task(process=True)
async def async_parts(job: Job) -> AsyncIterator[str]:
    yield "a"
    await asyncio.sleep(0)
    yield "b"


@worker.task
async def exit_in_subtask(job: Job) -> None:
    async def subtask() -> None:
        sys.exit(3)

    await asyncio.create_task(subtask())


@worker.task
async def blocks_the_loop(job: Job) -> AsyncIterator[str]:
    yield "before"
    await_key(job.text)


async def wrapped(job: Job) -> AsyncIterator[str]:
    yield "wrapped"
    raise KeyboardInterrupt


worker.task("decorated")(lambda job: wrapped(job))
worker.run()
