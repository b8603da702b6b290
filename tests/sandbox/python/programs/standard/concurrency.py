"""Tasks, and the uses of threads that need no parallelism."""

import asyncio
import contextvars
import queue
import threading
from concurrent.futures import ThreadPoolExecutor

from programs.observe import AsyncValues, Given, Values, attempt, attempt_async

USER = contextvars.ContextVar("user", default="nobody")


async def tasks(given: Given) -> AsyncValues:
    finished = []

    async def sleep(rank: int) -> int:
        await asyncio.sleep(rank / 10)
        finished.append(rank)
        return rank

    yield await asyncio.gather(sleep(3), sleep(1), sleep(2)), finished
    yield await attempt_async(asyncio.wait_for(asyncio.Event().wait(), 0.01))

    async def fail() -> None:
        raise KeyError("lost")

    try:
        async with asyncio.TaskGroup() as group:
            sibling = group.create_task(asyncio.Event().wait())
            group.create_task(fail())
    except* KeyError as errors:
        yield errors.exceptions, sibling.cancelled()


async def queues_and_context(given: Given) -> AsyncValues:
    texts = given.texts(5)
    channel = asyncio.Queue(maxsize=1)

    async def produce() -> None:
        USER.set("producer")
        for text in texts:
            await channel.put((USER.get(), text))

    USER.set("consumer")
    producer = asyncio.create_task(produce())
    yield [await channel.get() for _ in texts], USER.get(), await producer
    yield await asyncio.to_thread(USER.get)
    yield await asyncio.get_running_loop().run_in_executor(None, sum, [1, 2])


def thread_pool(given: Given) -> Values:
    with ThreadPoolExecutor(4) as pool:
        yield list(pool.map(str.upper, given.texts(8)))
        yield attempt(pool.submit(int, "one").result)


def threads(given: Given) -> Values:
    results = queue.Queue()
    local = threading.local()
    local.name = "main"

    def report() -> None:
        results.put((getattr(local, "name", None), threading.current_thread().name))

    thread = threading.Thread(target=report, name="reporter")
    thread.start()
    thread.join()
    yield results.get(), local.name, thread.is_alive()
    yield threading.Event().wait(0.01), attempt(results.get, timeout=0.01)
