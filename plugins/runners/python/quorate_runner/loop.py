"""An asyncio event loop on the run's clock. It never waits: a timer moves the clock forward."""

import asyncio
import heapq
import inspect
import itertools
import math
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, TypeVarTuple

from .determinism import clock

Args = TypeVarTuple("Args")

_standard_as_completed = asyncio.as_completed


class Stop(BaseException):
    """Unwinds the code once the answer is known."""


class Future(asyncio.Future[Any]):
    """Unlike its base, this has a hash that does not depend on its address."""


class Task(asyncio.Task[Any]):
    """Has such a hash too, and knows whether anything has waited for it."""

    is_awaited = False

    def add_done_callback(self, *arguments: Any, **keywords: Any) -> None:
        self.is_awaited = True
        super().add_done_callback(*arguments, **keywords)


class Loop(asyncio.BaseEventLoop):
    _ready: Any

    def __init__(self) -> None:
        super().__init__()
        # Called when no task can go on. Returns whether it has completed any future.
        self.on_idle: Callable[[], bool] = lambda: False
        # Called when nothing can ever complete a future. Must raise.
        self.on_deadlock: Callable[[], object] = lambda: None
        self.is_stopped = False
        # The unfinished tasks, in the order of their creation.
        self.tasks: dict[Task, None] = {}

        # Timers that are due at the same time fire in the order of their creation.
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []
        self._serial_numbers = itertools.count()

    def run_until_complete(self, future: Any) -> Any:
        """May be called from a task, because the code calls `asyncio.run` from within one."""
        future = asyncio.ensure_future(future, loop=self)
        if outer := asyncio.current_task():
            asyncio.tasks._leave_task(self, outer)

        try:
            while not future.done():
                self._step()
        finally:
            if outer:
                asyncio.tasks._enter_task(self, outer)
        return future.result()

    def _step(self) -> None:
        if self.is_stopped:
            raise Stop
        if self._ready:
            handle = self._ready.popleft()
            if not handle.cancelled():
                handle._run()
            return

        while self._timers and self._timers[0][2].cancelled():
            heapq.heappop(self._timers)
        due = self._timers[0][0] if self._timers else math.inf

        # Time passes only once no tool call is open, since the calls take real time.
        if due > self.time() and self.on_idle():
            return
        if due == math.inf:
            self.on_deadlock()

        clock.advance_to(clock.started_ns + round(due * 1e9))
        while self._timers and self._timers[0][0] <= due:
            self._ready.append(heapq.heappop(self._timers)[2])

    def call_at(
        self, when: float, callback: Callable[[*Args], object], *args: *Args, context: Any = None
    ) -> asyncio.TimerHandle:
        timer = asyncio.TimerHandle(when, callback, args, self, context)
        heapq.heappush(self._timers, (when, next(self._serial_numbers), timer))
        return timer

    def create_future(self) -> Future:
        return Future(loop=self)

    def create_task(self, coro: Any, **options: Any) -> Task:
        task = Task(coro, loop=self, **options)
        self.tasks[task] = None
        asyncio.Task.add_done_callback(task, self.tasks.pop)
        return task

    def run_in_executor(self, executor: Any, func: Callable[[*Args], Any], *args: *Args) -> Task:
        async def call() -> Any:
            return func(*args)

        return self.create_task(call())

    def is_running(self) -> bool:
        return True

    def close(self) -> None:
        """The code may close the loop that it believes to have created."""

    def _write_to_self(self) -> None:
        """No other thread exists that could need to wake the loop."""


LOOP = Loop()


def install() -> None:
    asyncio._set_running_loop(LOOP)
    vars(asyncio).update(run=_run, as_completed=_as_completed, new_event_loop=lambda: LOOP)
    # This would create a loop on sockets, and cancel every task when it closes.
    del vars(asyncio)["Runner"]


def has_started(coroutine: Any) -> bool:
    return inspect.getcoroutinestate(coroutine) != inspect.CORO_CREATED


def _run(main: Awaitable[Any], **_options: Any) -> Any:
    return LOOP.run_until_complete(main)


def _as_completed(fs: Iterable[Awaitable[Any]], *, timeout: float | None = None) -> Any:
    """The standard function starts its coroutines in the order of their addresses."""
    tasks = [asyncio.ensure_future(awaitable) for awaitable in dict.fromkeys(fs)]
    return _standard_as_completed(tasks, timeout=timeout)
