"""Keeps a program's `asyncio.run` going as the handlers' loop, if the worker serves in it.

So the clients that the program has opened around `serve` stay open, and its tasks stay alive.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

from quorate import Worker

from . import entry
from .scheduler import Awaited, Wait, scheduler

T = TypeVar("T")

_standard_run = asyncio.run
_workers: list[Worker] = []
# asyncio keeps only weak references to a task that nothing is about to wake.
_serving: list[asyncio.Future[None]] = []


def load(path: str) -> Worker:
    vars(asyncio)["run"] = _run
    try:
        return entry.load(path, _workers.append, _serve)
    finally:
        vars(asyncio)["run"] = _standard_run


def _run(main: Coroutine[Any, Any, T], **options: Any) -> T:
    # A module may have kept this function under a name of its own.
    is_top_level = scheduler.current is scheduler.main_thread and not scheduler.handlers.is_busy
    if _workers or not is_top_level:
        return _standard_run(main, **options)

    task = scheduler.handlers.create_task(main)
    scheduler.wait(Wait(Awaited.LOCK, lambda: bool(_workers) or task.done()))
    if _workers:
        raise entry.HandedOver
    return task.result()


async def _serve() -> None:
    if asyncio.get_running_loop() is not scheduler.handlers:
        raise entry.HandedOver
    _serving.append(scheduler.handlers.create_future())
    await _serving[-1]
