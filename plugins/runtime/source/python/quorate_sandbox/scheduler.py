"""Runs threads and event loops on the component's only stack.

A started thread is queued, and later runs to its end as an ordinary call. While it waits, its
`Scheduler.wait` runs the two event loops of a worker, so requests, timers and `async` handlers go
on. A wait may also call a queued thread. The waiting thread is then *buried*: it cannot go on until
the other has ended. To keep that rare, a wait calls only:

| Waiting for         | Threads that it calls                                                   |
|---------------------|-------------------------------------------------------------------------|
| a response          | none                                                                    |
| time to pass        | the program's threads that the waiting thread has started               |
| a lock or a future  | those that it has started; any, for a handler or with no request pending |
"""

import contextvars
import enum
import itertools
import math
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Protocol

from quorate_runtime.event_loop import poll

from .loops import Loop, SharedLoop, Waiter, outside_running_loop

# Each buried thread keeps some dozens of frames on the stack.
_WAITS_MAX = 16
# The iterations for which busy event loops keep a queued thread from starting.
_ITERATIONS_BEFORE_START = 32
# Seconds between looks at the network while there is other work, since each costs host calls.
_POLL_INTERVAL = 0.002
_BREATH_INTERVAL = 0.02
# Seconds without a timer or request that count as a deadlock.
_DEADLOCK_AFTER = 2.5
# Seconds for which a `threading.Thread` may sit in waits while a buried thread could go on.
_BURIED_MAX = 10.0

_ADVICE = "The sandbox runs threads one after another; use asyncio for work that has to overlap"

_idents = itertools.count(1 << 32)


class Deadlock(RuntimeError):
    """A wait can never end."""


class Unwound(BaseException):
    """Ends a thread that a worker would leave running, because it buries the others."""


class Role(enum.Enum):
    LOOP = enum.auto()
    HANDLER = enum.auto()
    STEP = enum.auto()
    POOL_ITEM = enum.auto()
    # A `threading.Thread` of the program.
    THREAD = enum.auto()


class Awaited(enum.Enum):
    RESPONSE = enum.auto()
    TIME = enum.auto()
    LOCK = enum.auto()


@dataclass(eq=False, slots=True)
class ThreadState:
    role: Role
    run: Callable[[], object] = lambda: None
    is_left_behind: Callable[[], bool] = lambda: False
    parent: "ThreadState | None" = None
    ident: int = field(default_factory=_idents.__next__)
    # Since when a thread below this one could have gone on.
    buries_since: float = math.inf


@dataclass(eq=False, slots=True)
class Wait:
    awaited: Awaited
    is_met: Callable[[], bool] = lambda: False
    deadline: float = math.inf
    # A WASI resource that ends the wait, and a loop of the waiting thread whose resources may.
    resource: Any = None
    loop: Loop | None = None
    # Whether only the node ends the wait, so that it is no deadlock.
    is_for_node: bool = False
    is_resource_ready: bool = False
    idle_since: float = math.inf

    @property
    def is_over(self) -> bool:
        return self.is_resource_ready or self.is_met()


class Core(Protocol):
    """The worker's core, as a WASI resource that is ready when it has news."""

    def pump(self) -> None:
        """Sends the commands, and takes the news."""

    def has_commands(self) -> bool: ...

    def owes_answer(self) -> bool: ...

    def answers_soon(self) -> bool: ...


def deadline_in(timeout: float | None) -> float:
    return math.inf if timeout is None else time.monotonic() + timeout


class Scheduler:
    def __init__(self) -> None:
        # The blocking clients' loop, whose callbacks never block, and that of the `async` handlers.
        self.network = SharedLoop()
        self.handlers = SharedLoop()
        self.main_thread = ThreadState(Role.LOOP)
        self.network_thread = ThreadState(Role.LOOP)
        self.current = self.main_thread
        # Set for as long as there is work.
        self.core: Core | None = None

        self._queue: list[ThreadState] = []
        self._waits: list[Wait] = []
        self._root: Wait | None = None
        self._polled_at = -math.inf

    def start(self, thread: ThreadState) -> None:
        thread.parent = self.current
        self._queue.append(thread)

    def run_until(self, is_done: Callable[[], bool]) -> None:
        """Runs everything. Once `is_done`, the threads that have begun are unwound."""
        self._root = Wait(Awaited.LOCK, is_done, is_for_node=True)
        try:
            self.wait(self._root)
        finally:
            self._root = None

    def drop_queued(self, *roles: Role) -> list[ThreadState]:
        dropped = [thread for thread in self._queue if thread.role in roles]
        self._queue = [thread for thread in self._queue if thread.role not in roles]
        return dropped

    def wait(self, wait: Wait) -> bool:
        """Returns whether the wait was met before its deadline."""
        caller = self.current
        self.current = self.network_thread
        self._waits.append(wait)
        try:
            with outside_running_loop():
                return self._wait(wait, caller)
        finally:
            self._waits.pop()
            self.current = caller

    def breathe(self, loop: Loop | None = None) -> None:
        """Lets the library send and receive now and then, for code that computes without waiting."""
        if self.network.is_busy or time.monotonic() < self._polled_at + _BREATH_INTERVAL:
            return

        caller = self.current
        self.current = self.network_thread
        try:
            with outside_running_loop():
                self._poll(Wait(Awaited.TIME, loop=loop), 0)
                for _ in range(_ITERATIONS_BEFORE_START):
                    self.network.iterate()
                    if not self.network.has_ready:
                        break
        finally:
            self.current = caller

    def _wait(self, wait: Wait, caller: ThreadState) -> bool:
        busy_iterations = 0
        while not wait.is_over:
            self._iterate_loops()
            if wait.is_over:
                break
            if wait is not self._root and self._must_unwind(caller):
                raise Unwound

            due = min((loop.next_due for loop in self._free_loops()), default=math.inf)
            now = time.monotonic()
            busy_iterations = busy_iterations + 1 if due <= now else 0
            may_start = not 0 < busy_iterations < _ITERATIONS_BEFORE_START
            if may_start and (thread := self._next_thread(wait, caller)):
                self._call(thread)
                continue

            if now >= wait.deadline:
                # Another thread may have used up the time, while the response has long arrived.
                self._poll(wait, 0)
                return wait.is_over
            if due > now:
                recheck = self._check_progress(wait, caller, now)
                self._poll(wait, min(due, wait.deadline, recheck) - now)
            elif now >= self._polled_at + _POLL_INTERVAL:
                self._poll(wait, 0)
        return True

    def _free_loops(self) -> list[Loop]:
        return [loop for loop in (self.network, self.handlers) if not loop.is_busy]

    def _iterate_loops(self) -> None:
        now = time.monotonic()
        if self.network.next_due <= now and not self.network.is_busy:
            self.network.iterate()
        if self.handlers.next_due <= now and not self.handlers.is_busy:
            self.current = self.main_thread
            try:
                self.handlers.iterate()
            finally:
                self.current = self.network_thread

    def _must_unwind(self, caller: ThreadState) -> bool:
        if self._root and self._root.is_met():
            return True

        # The threads that a step has started end with it.
        thread = caller
        while thread.role in (Role.POOL_ITEM, Role.THREAD) and thread.parent:
            thread = thread.parent
        return thread.is_left_behind()

    def _next_thread(self, wait: Wait, caller: ThreadState) -> ThreadState | None:
        if not self._queue or wait.awaited is Awaited.RESPONSE or len(self._waits) >= _WAITS_MAX:
            return None

        # An `async` handler that blocks is not waiting for its steps.
        includes_steps = wait.awaited is Awaited.LOCK and caller.role is not Role.LOOP
        for thread in self._queue:
            if thread.parent is caller and (includes_steps or thread.role is not Role.STEP):
                return thread

        if wait.awaited is Awaited.TIME:
            return None
        takes_any = wait is self._root or caller.role is Role.HANDLER
        is_answer_due = bool(self._pending(wait) or (self.core and self.core.answers_soon()))
        return self._queue[0] if takes_any or not is_answer_due else None

    def _call(self, thread: ThreadState) -> None:
        self._queue.remove(thread)
        self.current = thread
        try:
            contextvars.Context().run(thread.run)
        finally:
            self.current = self.network_thread

    def _pending(self, wait: Wait) -> list[tuple[Waiter, Any]]:
        own = wait.loop.pending() if wait.loop else []
        return [*self.network.pending(), *self.handlers.pending(), *own]

    def _check_progress(self, wait: Wait, caller: ThreadState, now: float) -> float:
        """Raises if a wait is hopeless. Otherwise returns the time of the next check."""
        if wait.awaited is Awaited.RESPONSE or wait.is_for_node:
            return math.inf

        could_go_on = (one.is_over or one.deadline <= now for one in self._waits[:-1])
        if caller.role is Role.THREAD and any(could_go_on):
            caller.buries_since = min(caller.buries_since, now)
            if now >= caller.buries_since + _BURIED_MAX:
                raise Deadlock(f"this thread has held up another for {_BURIED_MAX:g} s. {_ADVICE}")

        has_timers = wait.deadline < math.inf or any(one.has_timers for one in self._free_loops())
        is_idle = not (has_timers or self._pending(wait) or (self.core and self.core.owes_answer()))
        wait.idle_since = min(wait.idle_since, now) if is_idle else math.inf
        if now >= wait.idle_since + _DEADLOCK_AFTER:
            raise Deadlock(f"no thread that can run will ever end this wait. {_ADVICE}")
        return now + 1

    def _poll(self, wait: Wait, timeout: float) -> None:
        core = self.core
        # An `async` handler that blocks keeps its loop from sending these.
        if core and core.has_commands():
            core.pump()
            timeout = 0

        pending = self._pending(wait)
        resources = [resource for _, resource in pending]
        if wait.resource is not None:
            resources.append(wait.resource)
        if core:
            resources.append(core)

        # A task may have closed the response that another waits for.
        ready = [index for index, resource in enumerate(resources) if resource.handle is None]
        if not ready and (resources or timeout > 0):
            ready = poll(resources, timeout)
        self._polled_at = time.monotonic()

        for index in ready:
            if index < len(pending):
                pending[index][0].set_result(None)
            elif core and resources[index] is core:
                core.pump()
            else:
                wait.is_resource_ready = True


scheduler = Scheduler()
