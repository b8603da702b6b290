"""Asks the node which requests have made progress, and whether the core has news."""

import math
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from typing import Any, Protocol

from wit_world.imports import runtime_monotonic_clock, runtime_poll

from quorate_runtime.event_loop import nanoseconds, ready_among

from .waits import Wait, Watching

# Seconds between looks at the network while there is other work, since each costs host calls.
_INTERVAL = 0.002
# A look also costs time for each open stream. With this pause for each, one look finds the progress
# of many streams, so the cost of an event does not grow with their number.
_INTERVAL_PER_STREAM = 0.000_02


class Core(Protocol):
    """The worker's core."""

    def subscribe(self) -> Any:
        """Returns a pollable that is ready when there is news."""

    def pump(self) -> None:
        """Sends the commands, and takes the news."""

    def has_commands(self) -> bool: ...

    def owes_answer(self) -> bool: ...

    def job_count(self) -> int: ...


class Poller:
    def __init__(self) -> None:
        # Set for as long as there is work.
        self.core: Core | None = None
        self.polled_at = -math.inf
        self._interval = _INTERVAL
        # The instance's start, plus the seconds that it has waited since.
        self._busy_since = 0.0
        # The timer of `await_only`, which serves many calls.
        self._timer: Any = None
        self._timer_due = -math.inf

    def busy_time(self) -> float:
        """Stands for the processor time. The C library counts that from the interpreter's build."""
        return time.monotonic() - self._busy_since

    def set_busy_time(self, seconds: float) -> None:
        self._busy_since = time.monotonic() - seconds

    def is_due(self, now: float) -> bool:
        return now >= self.polled_at + self._interval

    def await_only(self, pollables: list[Any], until: float) -> bool:
        """Returns whether one of the pollables was ready in time."""
        now = time.monotonic()
        if now >= until:
            return False
        if until != self._timer_due:
            self._timer = runtime_monotonic_clock.subscribe_duration(nanoseconds(until - now))
            self._timer_due = until

        ready = runtime_poll.poll([*pollables, self._timer])
        self._busy_since += time.monotonic() - now
        return len(pollables) not in ready

    def poll(self, loops: Iterable[Watching], waits: Sequence[Wait], timeout: float) -> None:
        # An `async` handler that blocks keeps its loop from sending these.
        if self.core and self.core.has_commands():
            self.core.pump()
            timeout = 0

        watches = [watch for loop in loops for watch in loop.watches]
        pause = len(watches) * _INTERVAL_PER_STREAM
        self._interval = max(pause, _INTERVAL)

        early_by = min(self.polled_at + pause - time.monotonic(), timeout)
        if early_by > _INTERVAL:
            return self._look([], waits, early_by)
        self._look(watches, waits, timeout)
        self.polled_at = time.monotonic()

    def _look(self, watches: list[Any], waits: Sequence[Wait], timeout: float) -> None:
        blocked = [wait for wait in waits if wait.resource and not wait.is_resource_ready]
        # A task may have closed the response that a thread waits for.
        if closed := [wait for wait in blocked if wait.resource.handle is None]:
            for wait in closed:
                wait.is_resource_ready = True
            return

        sources = [wait.resource for wait in blocked] + ([self.core] if self.core else [])
        if not (watches or sources or timeout > 0):
            return

        with ExitStack() as stack:
            pollables = [stack.enter_context(source.subscribe()) for source in sources]
            busy_time = self.busy_time()
            ready = ready_among(pollables + [watch.pollable for watch in watches], timeout)
            self.set_busy_time(busy_time)

        for index in ready:
            if index < len(blocked):
                blocked[index].is_resource_ready = True
            elif index >= len(sources):
                watches[index - len(sources)].end(True)
        if self.core and len(blocked) in ready:
            self.core.pump()
