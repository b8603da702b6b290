"""Handlers that would use threads in a worker, in a program that serves in its own event loop."""

import asyncio
import queue
import random
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any

from quorate import AsyncClient, Cancelled, Client, Job, StepFailed, Worker

HOUR = 3600

worker = Worker(concurrency=2)
drawn = random.random()
is_open = False


@dataclass
class Message:
    text: str


@worker.task
def echo(job: Job) -> bytes:
    return job.data


@worker.task
def many_steps(job: Job) -> object:
    return job.all([job.start.step(f"s{n}", abs, -n) for n in range(200)])


@worker.task
def pooled_steps(job: Job) -> object:
    with ThreadPoolExecutor(4) as pool:
        return list(pool.map(lambda n: job.step(f"s{n}", abs, -n), range(20)))


@worker.task
def async_step(job: Job) -> object:
    async def double(n: int) -> int:
        await asyncio.sleep(0.01)
        return await asyncio.to_thread(lambda: 2 * n)

    return job.step("double", double, 21)


def slow_at_first(tries: list[None]) -> int:
    tries.append(None)
    if len(tries) < 3:
        time.sleep(HOUR)
    return len(tries)


@worker.task
def timeouts(job: Job) -> object:
    tries = job.step("retried", slow_at_first, [], timeout=0.5, retries=2, backoff=0.01)
    try:
        return job.step("endless", time.sleep, HOUR, timeout=0.05)
    except StepFailed as failure:
        return [tries, type(failure.__cause__).__name__]


@worker.task
async def timeouts_async(job: Job) -> object:
    tries = await job.step("retried", slow_at_first, [], timeout=0.5, retries=2, backoff=0.01)
    # Together, these take longer than the timeout of each.
    await asyncio.gather(*(job.step(f"s{n}", time.sleep, 0.25, timeout=2) for n in range(10)))
    return tries


@worker.task
async def race(job: Job) -> object:
    slow = job.step("slow", asyncio.sleep, 30, "slow")
    winner = await job.first([slow, job.step("fast", asyncio.sleep, 0.01, "fast")])
    return winner.value


@worker.task
def producer(job: Job) -> object:
    items: queue.Queue[int] = queue.Queue()

    def produce() -> None:
        for n in range(3):
            items.put(n)

    thread = threading.Thread(target=produce)
    thread.start()
    received = [items.get() for _ in range(3)]
    thread.join()
    return received


@worker.task
def deadlock(job: Job) -> None:
    lock = threading.Lock()
    with lock:
        job.step("twice", lock.acquire)


@worker.task
def broken(job: Job) -> float:
    return 1 / len(job.data)


@worker.task
def count(job: Job) -> Iterator[str]:
    yield from (f"{n}," for n in range(5))


@worker.task
def clients(job: Job) -> object:
    async def read() -> str:
        async with AsyncClient() as client:
            return (await client.call("echo", "async")).text

    client = Client()
    return [
        client.run("echo", "task").text,
        "".join(client.stream("count").text()),
        asyncio.run(read()),
    ]


@worker.task
async def blocking_client(job: Job) -> str:
    with Client() as client:
        return client.call("echo", "blocked").text


@worker.session
def chat(job: Job, message: Message) -> None:
    def speak() -> None:
        job.emit(message.text)
        time.sleep(HOUR)

    try:
        job.step("speak", speak, interruptible=True)
    except Cancelled as stop:
        job.state.set("said", stop.events)


@worker.task
def facts(job: Job) -> object:
    if job.text == "other":
        return drawn
    return {"is_open": is_open, "drawn": [drawn, Client().call("facts", "other").json()]}


async def resource() -> Any:
    global is_open
    is_open = True
    try:
        yield
    finally:
        is_open = False


async def main() -> None:
    async with aclosing(resource()) as opened:
        await anext(opened)
        await worker.serve()


if __name__ == "__main__":
    asyncio.run(main())
