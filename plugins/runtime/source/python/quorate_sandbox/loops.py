"""Event loops that leave all waiting to the scheduler."""

import asyncio
import math
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from quorate_runtime.event_loop import Args, EventLoop, Watch

from .tcp.transports import SocketLoop
from .waits import current_job


class _JobWatch(Watch):
    """Counts among the requests of its job."""

    def __init__(self, loop: EventLoop, resource: Any) -> None:
        super().__init__(loop, resource)
        self._job = current_job.get()
        self._job.requests += 1

    def end(self, is_ready: bool) -> None:
        self._job.requests -= bool(self._owners)
        super().end(is_ready)


class Loop(SocketLoop):
    # The base class has these queues.
    _ready: Any
    _scheduled: list[Any]

    @property
    def has_ready(self) -> bool:
        return bool(self._ready)

    @property
    def next_due(self) -> float:
        """When the loop has something to do, by `time.monotonic`."""
        if self._ready:
            return -math.inf
        return self._scheduled[0].when() if self._scheduled else math.inf

    @property
    def has_timers(self) -> bool:
        return any(not timer.cancelled() for timer in self._scheduled)

    def watch(self, resource: Any) -> Watch:
        return _JobWatch(self, resource)

    def add_signal_handler(
        self, sig: int, callback: Callable[[*Args], object], *args: *Args
    ) -> None:
        """No signal ever arrives."""

    def remove_signal_handler(self, sig: int) -> bool:
        return False


class SharedLoop(Loop):
    """Stands for a loop on a thread of its own. It runs during the waits of all other threads."""

    def __init__(self) -> None:
        super().__init__()
        # `is_running` tests this.
        self._thread_id = 0
        # Whether one of its callbacks is on the stack.
        self.is_busy = False

    def select(self, timeout: float | None) -> list[Watch]:
        return []

    def iterate(self) -> None:
        hooks = sys.get_asyncgen_hooks()
        base: Any = self
        sys.set_asyncgen_hooks(base._asyncgen_firstiter_hook, base._asyncgen_finalizer_hook)
        asyncio._set_running_loop(self)
        self.is_busy = True
        try:
            # asyncio lets these through, although it also passes them to the code that awaits the task.
            with suppress(SystemExit, KeyboardInterrupt):
                base._run_once()
        finally:
            self.is_busy = False
            asyncio._set_running_loop(None)
            sys.set_asyncgen_hooks(*hooks)


@contextmanager
def outside_running_loop() -> Iterator[None]:
    """Lets other loops run. asyncio keeps the running loop and task in the real thread's state."""
    loop = asyncio._get_running_loop()
    task = asyncio.current_task(loop) if loop else None
    if loop and task:
        asyncio._leave_task(loop, task)
    asyncio._set_running_loop(None)
    try:
        yield
    finally:
        asyncio._set_running_loop(loop)
        if loop and task:
            asyncio._enter_task(loop, task)
