"""Lets one coroutine serve both `async` and blocking handlers.

On a thread without an event loop, the functions here block instead of yielding. A coroutine that
awaits nothing else therefore ends within its first `send`.
"""

import asyncio
import inspect
import threading
from collections.abc import Callable, Coroutine
from concurrent import futures
from typing import Any, TypeVar

from .. import _loops

T = TypeVar("T")

# A result or an exception takes up to three turns to pass each `gather` or task group.
_TURNS = 24


def running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def branch() -> object:
    """Identifies the caller among the concurrent parts of a handler."""
    if running_loop():
        return asyncio.current_task()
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
    if running_loop() and not future.done():
        return await asyncio.wrap_future(future)
    return future.result()


async def pause(seconds: float, until: futures.Future[None]) -> None:
    if running_loop():
        await asyncio.wait([asyncio.wrap_future(until)], timeout=seconds)
    else:
        futures.wait([until], min(seconds, threading.TIMEOUT_MAX))


async def let_others_run() -> None:
    """Lets the loop's other tasks go on until they wait for something outside the loop."""
    for _ in range(_TURNS):
        await asyncio.sleep(0)


async def call(function: Callable[..., object], *args: object) -> object:
    """Calls a plain or an `async` function, without blocking an event loop."""
    if not running_loop():
        value = function(*args)
        return _loops.run(_resolved(value)) if inspect.isawaitable(value) else value
    if inspect.iscoroutinefunction(function):
        return await function(*args)
    ended = _loops.promise()

    def target() -> None:
        try:
            ended.set_result((function(*args), None))
        except BaseException as error:  # noqa: BLE001 - the caller raises it
            ended.set_result((None, error))

    _loops.start_thread(target)
    value, error = await asyncio.wrap_future(ended)
    if error is not None:
        raise error
    return await _resolved(value)


async def _resolved(value: object) -> object:
    return await value if inspect.isawaitable(value) else value
