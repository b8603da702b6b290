"""Handlers whose jobs share an instance, and try to get in each other's way."""

import asyncio
import logging
import os
import sys
import threading
import time
import uuid
from collections import defaultdict
from urllib.request import urlopen

from quorate import Job, Worker

HOUR = 3600
INSTANCE = uuid.uuid4().hex

logging.basicConfig(level=logging.DEBUG, format="%(levelname)s %(message)s")
worker = Worker(concurrency=16)
arrivals: defaultdict[str, list[asyncio.Future[None]]] = defaultdict(list)
lock = threading.Lock()


async def meet(job: Job) -> None:
    """Returns once all jobs of a group are in this instance. The input is `GROUP/SIZE`."""
    group = arrivals[job.text]
    group.append(asyncio.get_running_loop().create_future())
    if len(group) == int(job.text.partition("/")[2]):
        for future in group:
            future.set_result(None)
    await group[-1]


def fetch(path: str) -> int:
    with urlopen(f"{os.environ['URL']}/{path}") as response:
        return int(response.read())


async def fetch_async(path: str) -> int:
    """Unlike `fetch`, this leaves the stack free."""
    from httpx import AsyncClient

    async with AsyncClient(timeout=None) as client:
        return int((await client.get(f"{os.environ['URL']}/{path}")).text)


@worker.task
async def shared(job: Job) -> object:
    await meet(job)
    return [INSTANCE]


@worker.task
def alone(job: Job) -> object:
    fetch(job.text)
    return [INSTANCE]


@worker.task
async def overlapping(job: Job) -> object:
    await meet(job)
    return await job.step("fetch", fetch, job.text)


@worker.task
async def locking(job: Job) -> object:
    def hold() -> bool:
        with lock:
            time.sleep(0.2)
        return True

    await meet(job)
    return await job.step("hold", hold)


@worker.task
async def contending(job: Job) -> object:
    """Blocks its loop on a lock that its own step holds during a request."""
    wanted = getattr(threading, job.text)()
    is_held = asyncio.Event()

    def hold() -> None:
        with wanted:
            is_held.set()
            fetch(f"contending-{job.id}/2")

    async def contend() -> str:
        await is_held.wait()
        try:
            with wanted:
                return "acquired"
        except RuntimeError as error:
            return str(error)
        finally:
            await fetch_async(f"contending-{job.id}/2")

    _none, outcome = await asyncio.gather(job.step("hold", hold), contend())
    return [outcome, wanted.acquire(blocking=False)]


@worker.task
async def timed(job: Job) -> object:
    await meet(job)
    return await job.step("brief", time.sleep, 0.2, timeout=2) is None


@worker.task
async def slow(job: Job) -> object:
    await meet(job)
    await asyncio.sleep(0.05)
    return await job.step("slow", time.sleep, 3) is None


@worker.task
async def neighbour(job: Job) -> object:
    """Its first step runs until the test has made a second request."""
    await meet(job)
    arrived = await job.step("first", fetch_async, job.text)
    return [arrived, await job.step("second", abs, -1), job.attempt]


def announce_and_sleep(job: Job) -> None:
    fetch(f"sleeping-{job.id}/1")
    time.sleep(HOUR)


@worker.task
async def sleeping_step(job: Job) -> None:
    await meet(job)
    await job.step("sleep", announce_and_sleep, job, interruptible=True)


@worker.task
async def patient_step(job: Job) -> object:
    await meet(job)
    return await job.step("fetch", fetch, f"patient-{job.id}/2", timeout=HOUR)


@worker.task
async def blocking_its_loop(job: Job) -> None:
    await meet(job)
    announce_and_sleep(job)


@worker.task
async def deadlocked(job: Job) -> None:
    await meet(job)
    threading.Event().wait()


@worker.task
async def exiting(job: Job) -> None:
    await meet(job)
    sys.exit(3)


@worker.task
async def leaving_a_thread(job: Job) -> object:
    has_begun = asyncio.Event()

    def hold() -> None:
        with lock:
            has_begun.set()
            time.sleep(HOUR)

    await meet(job)
    threading.Thread(target=hold).start()
    return await has_begun.wait()


@worker.task
async def logging_lines(job: Job) -> None:
    print("begun by", end=" ")
    await meet(job)
    print(job.id)

    log = logging.getLogger("shop")
    log.debug("one")
    log.info("two")
    await job.step("warn", log.warning, "three")
    await asyncio.to_thread(log.error, "four")
    print("five", end="", file=sys.stderr)


worker.run()
