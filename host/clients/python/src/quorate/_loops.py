"""Event loops and threads that no handler can keep from ending."""

import asyncio
import contextvars
import inspect
import threading
import time
import traceback
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, TypeVar

T = TypeVar("T")

# Seconds that leftover tasks always get to react to their cancellation.
_CLEANUP_MIN = 1.0


def run(main: Coroutine[Any, Any, T], cleanup: Callable[[], float] = lambda: 0) -> T:
    """Like `asyncio.run`, but no other task can stop the loop, or keep it from closing.

    Once `main` has ended, `cleanup` returns the seconds that the other tasks get to end.
    """
    loop = asyncio.new_event_loop()
    try:
        return _complete(loop, loop.create_task(main))
    finally:
        try:
            deadline = time.monotonic() + cleanup()
            if tasks := asyncio.all_tasks(loop):
                for task in tasks:
                    task.cancel()
                _wait(loop, tasks, deadline)
            _wait(loop, {loop.create_task(loop.shutdown_asyncgens())}, deadline)
        finally:
            loop.close()


def _wait(loop: asyncio.AbstractEventLoop, tasks: set[asyncio.Task[Any]], deadline: float) -> None:
    timeout = max(deadline - time.monotonic(), _CLEANUP_MIN)
    _complete(loop, loop.create_task(asyncio.wait(tasks, timeout=timeout)))


def _complete(loop: asyncio.AbstractEventLoop, task: asyncio.Task[T]) -> T:
    while not task.done():
        try:
            loop.run_until_complete(task)
        except (SystemExit, KeyboardInterrupt) as error:
            # asyncio stops when a task raises these, although it also passes them to the handler
            # that awaits the task. Outside a task, they come from the program's signal handler.
            frames = traceback.walk_tb(error.__traceback__)
            if not any(frame.f_code.co_flags & inspect.CO_COROUTINE for frame, _ in frames):
                raise
    return task.result()


def post(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    """Calls back on a loop from any thread, unless the loop has closed."""
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(callback)


def promise() -> Future[Any]:
    """Returns a future for any thread, which a cancelled waiter does not cancel."""
    future: Future[Any] = Future()
    future.set_running_or_notify_cancel()
    return future


def start_thread(target: Callable[[], object]) -> None:
    # Unlike an executor's thread, a daemon thread lets the process exit after the drain timeout.
    threading.Thread(target=contextvars.copy_context().run, args=(target,), daemon=True).start()
