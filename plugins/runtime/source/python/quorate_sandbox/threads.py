"""Moves the standard library's threads, pools and blocking waits onto the scheduler."""

import _threading_local
import asyncio
import math
import queue
import sys
import threading
import time
import weakref
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

from quorate_runtime import event_loop

from .locks import Lock
from .loops import Loop, SharedLoop
from .scheduler import scheduler
from .waits import Awaited, Role, ThreadState, Unwound, Wait, deadline_in

if TYPE_CHECKING:
    from quorate._link import Leash

# The private parts of these modules have no types.
_threading: Any = threading
_queue: Any = queue


def install() -> None:
    main_thread = threading.main_thread()
    _threading.get_ident = lambda: scheduler.current.ident
    _threading._active.clear()
    _register(main_thread, scheduler.main_thread)
    _register(threading.Thread(name="quorate", daemon=True), scheduler.network_thread)

    _threading.Lock = _threading._allocate_lock = Lock
    _threading.RLock = _threading._PyRLock
    _threading.local = _threading_local.local
    _queue.SimpleQueue = _queue._PySimpleQueue
    _replace(threading.Thread, start=start, join=_join, is_alive=_is_alive)
    _replace(ThreadPoolExecutor, submit=_submit, shutdown=_shutdown)
    _count_permits()

    # Like a built-in function, this does not become a method when a class refers to it.
    _replace(time, sleep=staticmethod(_sleep))
    _replace(time, process_time=staticmethod(scheduler.poller.busy_time))
    _replace(time, process_time_ns=staticmethod(lambda: int(time.process_time() * 1e9)))
    # The blocking HTTP clients wait in this function.
    _replace(event_loop, poll=_await_response)
    _replace(SharedLoop, run_in_executor=_run_in_executor)
    _replace(ThreadLoop, run_in_executor=_run_in_executor)
    set_loop_factory(ThreadLoop)


def set_loop_factory(factory: Callable[[], asyncio.AbstractEventLoop]) -> None:
    events: Any = asyncio.events
    events._get_event_loop_policy()._loop_factory = factory


def adapt_anyio(backend: Any) -> None:
    """Ends a thread of anyio's pool once it is idle, because it would bury the others."""
    run = backend.WorkerThread.run

    def run_until_idle(thread: Any) -> None:
        get = thread.queue.get

        def next_item(**_options: object) -> Any:
            if thread.queue.empty():
                thread.queue.put_nowait(None)
            return get()

        thread.queue.get = next_item
        # This keeps older versions from using the thread again.
        thread.stopping = True
        run(thread)

    backend.WorkerThread.run = run_until_idle


def _count_permits() -> None:
    """Counts a semaphore's permits among the `locks` of their threads."""
    acquire = threading.Semaphore.acquire
    holders: weakref.WeakKeyDictionary[threading.Semaphore, list[ThreadState]]
    holders = weakref.WeakKeyDictionary()

    def acquire_counted(
        semaphore: Any, blocking: bool = True, timeout: float | None = None
    ) -> bool:
        awaited = holders.get(semaphore, []) if blocking and not semaphore._value else []
        with scheduler.awaiting_release(awaited, deadline_in(timeout)):
            is_acquired = acquire(semaphore, blocking, timeout)

        if is_acquired and scheduler.current.role is not Role.LOOP:
            scheduler.current.locks += 1
            holders.setdefault(semaphore, []).append(scheduler.current)
        return is_acquired

    def counted(release: Callable[[Any, int], None]) -> Callable[[Any, int], None]:
        def release_counted(semaphore: Any, n: int = 1) -> None:
            release(semaphore, n)
            if scheduler.current in holders.get(semaphore, ()):
                holders[semaphore].remove(scheduler.current)
                scheduler.current.locks -= 1

        return release_counted

    _replace(threading.Semaphore, acquire=acquire_counted, __enter__=acquire_counted)
    for kind in (threading.Semaphore, threading.BoundedSemaphore):
        _replace(kind, release=counted(kind.release))


def _replace(owner: object, **attributes: object) -> None:
    for name, value in attributes.items():
        setattr(owner, name, value)


def _register(thread: Any, state: ThreadState) -> None:
    thread._ident = state.ident
    thread._started.set()
    _threading._active[state.ident] = thread


def start(
    thread: threading.Thread,
    role: Role = Role.THREAD,
    leash: "Leash | None" = None,
) -> None:
    if thread.ident is not None:
        raise RuntimeError("threads can only be started once")

    def run() -> None:
        try:
            if context := vars(thread).get("_context"):
                context.run(thread.run)
            else:
                thread.run()
        except (Unwound, SystemExit):
            pass
        except BaseException:  # noqa: BLE001 - as on a real thread
            threading.excepthook(threading.ExceptHookArgs((*sys.exc_info(), thread)))
        finally:
            del _threading._active[state.ident]

    state = ThreadState(role, run, leash)
    _register(thread, state)
    scheduler.start(state)


def drop_unstarted() -> list[str]:
    """Forgets the threads that nothing has waited for, and returns the names of the program's.

    A pool's items stay queued, because their futures may still be wanted.
    """
    dropped = scheduler.drop_queued(Role.HANDLER, Role.STEP, Role.THREAD)
    names = {state: _threading._active.pop(state.ident).name for state in dropped}
    return [name for state, name in names.items() if state.role is Role.THREAD]


def _is_alive(thread: threading.Thread) -> bool:
    return thread.ident in _threading._active


def _join(thread: threading.Thread, timeout: float | None = None) -> None:
    if thread.ident is None:
        raise RuntimeError("cannot join thread before it is started")
    if thread is threading.current_thread():
        raise RuntimeError("cannot join current thread")
    scheduler.wait(Wait(Awaited.LOCK, lambda: not _is_alive(thread), deadline_in(timeout)))


def _submit(
    pool: Any, function: Callable[..., object], /, *args: Any, **options: Any
) -> Future[Any]:
    """Gives each item a thread, because a pool's idle thread would bury the others for ever."""
    if pool._shutdown:
        raise RuntimeError("cannot schedule new futures after shutdown")
    future: Future[Any] = Future()

    def run() -> None:
        if not future.set_running_or_notify_cancel():
            return

        # A further item of the pool has to wait for the last of its threads, as for a lock.
        pool._running = vars(pool).get("_running", 0) + 1
        scheduler.current.locks += pool._running >= pool._max_workers
        try:
            # This calls the pool's initializer, which may fill thread-local variables.
            pool._create_worker_context().initialize()
            result = function(*args, **options)
        except BaseException as error:  # noqa: BLE001 - the future raises it
            future.set_exception(error)
        else:
            future.set_result(result)
        finally:
            pool._running -= 1

    unfinished = vars(pool).setdefault("_unfinished", set())
    unfinished.add(future)
    future.add_done_callback(unfinished.discard)
    start(threading.Thread(target=run, name=pool._thread_name_prefix), Role.POOL_ITEM)
    return future


def _shutdown(pool: Any, wait: bool = True, *, cancel_futures: bool = False) -> None:
    pool._shutdown = True
    unfinished = vars(pool).get("_unfinished", ())
    for future in list(unfinished) if cancel_futures else ():
        future.cancel()
    if wait:
        scheduler.wait(Wait(Awaited.LOCK, lambda: not unfinished))


def _run_in_executor(
    loop: Any, executor: Any, function: Callable[..., object], *args: object
) -> asyncio.Future[Any]:
    # The default executor is not kept, so `asyncio.run` has none to shut down on a further thread.
    pool = executor or loop._default_executor or ThreadPoolExecutor(thread_name_prefix="asyncio")
    return asyncio.wrap_future(pool.submit(function, *args), loop=loop)


def _sleep(seconds: float) -> None:
    if seconds < 0 or math.isnan(seconds):
        raise ValueError("sleep length must be non-negative")
    scheduler.wait(Wait(Awaited.TIME, deadline=deadline_in(seconds)))


def _await_response(resources: list[Any], timeout: float | None) -> list[int]:
    [resource] = resources
    wait = Wait(Awaited.RESPONSE, deadline=deadline_in(timeout), resource=resource)
    return [0] if scheduler.wait(wait) else []


class ThreadLoop(Loop):
    """The loop of an `asyncio.run` in a thread."""

    def select(self, timeout: float | None) -> list[event_loop.Watch]:
        if timeout == 0:
            scheduler.breathe(self)
        else:
            wait = Wait(Awaited.LOCK, lambda: self.has_ready, deadline_in(timeout), loop=self)
            scheduler.wait(wait)
        return []
