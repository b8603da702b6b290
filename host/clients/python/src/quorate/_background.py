"""The thread and event loop on which a process's blocking clients run.

Under gevent, `threading` starts greenlets, and asyncio would report their loop as running in every
other greenlet. Django then refuses all queries. So the loop always gets a thread of the system.
"""

import asyncio
import os
import sys
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from typing import Any, TypeVar

T = TypeVar("T")

# By process id, because the loop's thread does not survive a fork.
_loops: dict[int, asyncio.AbstractEventLoop] = {}


def started_loop() -> asyncio.AbstractEventLoop | None:
    return _loops.get(os.getpid())


def adopt(running: asyncio.AbstractEventLoop) -> None:
    """Uses a loop that runs whenever a thread waits, for a system that cannot start a thread."""
    _loops[os.getpid()] = running


def loop() -> asyncio.AbstractEventLoop:
    return started_loop() or _start()


def run(awaitable: Awaitable[T]) -> T:
    """Blocks the calling thread or greenlet until the loop has the result."""
    background = loop()
    notify, wait = _latch()
    tasks: list[asyncio.Future[T]] = []

    def start() -> None:
        tasks.append(asyncio.ensure_future(awaitable))
        tasks[0].add_done_callback(lambda _: notify())

    background.call_soon_threadsafe(start)
    try:
        wait()
    except BaseException:  # such as KeyboardInterrupt
        background.call_soon_threadsafe(lambda: tasks[0].cancel())
        raise
    return tasks[0].result()


def _start() -> asyncio.AbstractEventLoop:
    """Takes no lock, which a fork could inherit while it is held. Of two racing threads, one ends."""
    notify, wait = _latch()
    errors: list[Exception] = []

    def serve() -> None:
        try:
            # gevent binds the loop's sockets to the thread that creates them.
            own = _GeventLoop() if _gevent() else asyncio.new_event_loop()
            is_first = _loops.setdefault(os.getpid(), own) is own
        except Exception as error:  # noqa: BLE001 - the caller raises it
            return errors.append(error)
        finally:
            notify()

        if is_first:
            own.run_forever()
        own.close()

    if gevent := _gevent():
        gevent.monkey.get_original("_thread", "start_new_thread")(serve, ())
    else:
        threading.Thread(target=serve, name="quorate", daemon=True).start()

    wait()
    if errors:
        raise errors[0]
    return _loops[os.getpid()]


class _GeventLoop(asyncio.SelectorEventLoop):
    """Resolves names without a pool, whose greenlets would keep the interpreter from exiting."""

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> Any:  # type: ignore[override]
        done: Future[Any] = Future()
        done.set_running_or_notify_cancel()

        def call() -> None:
            try:
                done.set_result(func(*args))
            except Exception as error:  # noqa: BLE001 - the caller raises it
                done.set_exception(error)

        _gevent().spawn(call)
        return asyncio.wrap_future(done, loop=self)


def _gevent() -> Any:
    """Returns the module, if it has patched `threading`."""
    monkey = sys.modules.get("gevent.monkey")
    return sys.modules["gevent"] if monkey and monkey.is_module_patched("threading") else None


def _latch() -> tuple[Callable[[], object], Callable[[], object]]:
    """Returns a function that any thread calls once, and one with which the caller waits for that."""
    lock = threading.Lock()
    lock.acquire()
    if not (gevent := _gevent()):
        return lock.release, lock.acquire

    # Only this kind of watcher wakes a hub from another thread without polling.
    watcher = gevent.get_hub().loop.async_()

    def wake() -> None:
        watcher.stop()
        watcher.close()
        lock.release()

    watcher.start(wake)
    return watcher.send, lock.acquire
