"""Lets one coroutine serve both `async` and blocking handlers.

On a thread without an event loop, the functions here block instead of yielding. A coroutine that
awaits nothing else therefore ends within its first `send`.
"""

import asyncio
import inspect
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent import futures
from typing import Any, TypeVar

from .. import _loops

T = TypeVar("T")


def _loop_of_greenlet() -> asyncio.AbstractEventLoop | None:
    """asyncio reports a loop as running in every greenlet of its thread."""
    loop = asyncio._get_running_loop()
    caller = threading.get_ident()
    return loop if getattr(loop, "_thread_id", caller) == caller else None


# Unlike `get_running_loop`, this returns `None` on a thread without a loop.
running_loop: Callable[[], asyncio.AbstractEventLoop | None] = (
    _loop_of_greenlet if "gevent" in sys.modules else asyncio._get_running_loop
)


def branch() -> object:
    """Identifies the caller among the concurrent parts of a handler."""
    if loop := running_loop():
        return asyncio.current_task(loop)
    # A pool's thread runs unrelated work items. The frame that runs an item stands for it.
    frame = inspect.currentframe()
    while frame and frame.f_globals.get("__name__") != futures.ThreadPoolExecutor.__module__:
        frame = frame.f_back
    return frame or threading.current_thread()


def perform(operation: Coroutine[Any, Any, object]) -> Any:
    """Returns the coroutine to a caller that can await it, and its result to any other."""
    if running_loop():
        return operation
    try:
        operation.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("a blocking operation has yielded")


async def result(future: futures.Future[T]) -> T:
    if (loop := running_loop()) and not future.done():
        woken = loop.create_future()
        future.add_done_callback(lambda _: _loops.post(loop, lambda: resolve(woken)))
        await woken
    return future.result()


def resolve(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


def cancel(task: asyncio.Task[Any]) -> None:
    """Any thread may call this."""
    if task.get_loop() is running_loop():
        task.cancel()
    else:
        _loops.post(task.get_loop(), task.cancel)


async def pause(seconds: float, until: futures.Future[Any]) -> None:
    if running_loop():
        await asyncio.wait([asyncio.wrap_future(until)], timeout=seconds)
    else:
        futures.wait([until], min(seconds, threading.TIMEOUT_MAX))
