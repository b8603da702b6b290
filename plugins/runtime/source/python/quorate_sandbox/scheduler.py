"""Runs threads and event loops on the component's only stack.

A started thread is queued, and later runs to its end as an ordinary call. While it waits, its
`Scheduler.wait` runs the two event loops of a worker, so requests, timers and `async` handlers go
on. A wait may also call a queued thread. The waiting thread is then *buried*: it cannot go on until
the other has ended. To keep that rare, a wait calls only these threads of its own job:

| Waiting for         | Threads that it calls                                                    |
|---------------------|--------------------------------------------------------------------------|
| a response          | none                                                                     |
| time to pass        | the program's threads that the waiting thread has started                |
| a lock or a future  | those that it has started; any, for a handler or with no request pending |

It calls a thread of another job, so that the two overlap, if that can do no more than delay the
buried threads: none of them holds a lock, or could go on already. The delay does not count against
their timeouts.

A thread that has sent on a TCP connection counts as holding a lock, since it may have the last
connection of a pool, or a lock in the server. An `async` handler that blocks could need those too,
so the handlers' loop pauses while such a thread waits for its connection, up to a limit.
"""

import contextvars
import math
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from .loops import Loop, SharedLoop, outside_running_loop
from .polling import Poller
from .waits import (
    NO_JOB,
    Awaited,
    Deadlock,
    JobState,
    Role,
    ThreadState,
    Unwound,
    Wait,
    current_job,
)

_WAITS_MAX = 32
# The frames that a buried thread keeps on the stack, and that must not count against the others.
_FRAMES_PER_THREAD = 100
# The iterations, and the seconds, for which busy event loops keep a queued thread from starting.
_ITERATIONS_BEFORE_START = 32
_TIME_BEFORE_START = 0.05
# Seconds that a thread gets to end before one of another job may bury it.
_TIME_BEFORE_OVERLAP = 0.025
# Seconds within which the core answers a request that waits for no signal, timer or child.
_ANSWER_TIME = 0.1
_BREATH_INTERVAL = 0.02
# Seconds between checks of a wait that nothing wakes.
_CHECK_INTERVAL = 0.25
# Seconds without a timer or request that count as a deadlock.
_DEADLOCK_AFTER = 2.5
# Seconds for which a `threading.Thread` may sit in waits while a buried thread could go on.
_BURIED_MAX = 10.0
# Seconds for which a stopped handler may block its loop. The node allows it five to end.
_STOP_GRACE = 4.0
# Seconds after which a thread that has outlived its job must make way for others.
_LEFTOVER_GRACE = 2.0
# Once jobs have held each other up for this many seconds on end, the instance stops sharing.
_HELD_UP_MAX = 1.0
_UNSHARED_PERIOD = 600.0
# Seconds, from a thread's first use of a connection, for which its waits pause the handlers' loop.
# The longer time applies if the thread holds a lock, or if handlers are known to block on connections.
_PAUSE = 0.25
_PAUSE_IF_CONTENDED = 10.0

_ADVICE = "The sandbox runs threads one after another; use asyncio for work that has to overlap"
_HOLDER_IS_BURIED = (
    "async code is blocking on a lock that a waiting plain step or thread holds. The sandbox has "
    "one thread, so the holder cannot go on until this wait ends; take the lock in a plain `def` "
    "step, or in `asyncio.to_thread`"
)


class Scheduler:
    def __init__(self) -> None:
        # The blocking clients' loop, whose callbacks never block, and that of the `async` handlers.
        self.network = SharedLoop()
        self.handlers = SharedLoop()
        self.main_thread = ThreadState(Role.LOOP)
        self.network_thread = ThreadState(Role.LOOP)
        self.current = self.main_thread
        self.poller = Poller()

        # An ordered set.
        self._queue: dict[ThreadState, None] = {}
        # The stack of waits, without the root.
        self._waits: list[Wait] = []
        self._root: Wait | None = None
        self._excused_at = 0.0
        self._held_up = 0.0
        self._unshared_until = -math.inf
        self._do_handlers_block = False

    @property
    def is_stack_free(self) -> bool:
        """Whether a new handler would run at once."""
        return not self._waits and self.current.role is Role.LOOP

    @property
    def may_share(self) -> bool:
        """Whether the program's jobs get along in one instance."""
        return time.monotonic() >= self._unshared_until

    def start(self, thread: ThreadState) -> None:
        thread.parent = self.current
        self._queue[thread] = None

    def run_until(self, is_done: Callable[[], bool]) -> None:
        """Runs everything. Once `is_done`, the threads that have begun are unwound."""
        self._root = Wait(Awaited.LOCK, is_done, is_for_node=True)
        try:
            self.wait(self._root)
        finally:
            self._root = None

    def drop_queued(self, *roles: Role) -> list[ThreadState]:
        dropped = [thread for thread in self._queue if thread.role in roles]
        for thread in dropped:
            del self._queue[thread]
        return dropped

    def wait(self, wait: Wait) -> bool:
        """Returns whether the wait was met before its deadline."""
        wait.thread = self.current
        wait.job = current_job.get() if wait.thread.role is Role.LOOP else wait.thread.job

        depth = len(self._waits)
        if wait is not self._root:
            self._waits.append(wait)
        self.current = self.network_thread
        try:
            with outside_running_loop():
                return self._wait(wait)
        finally:
            del self._waits[depth:]
            self.current = wait.thread

    @contextmanager
    def awaiting_release(
        self, holders: Sequence[ThreadState | None], deadline: float
    ) -> Iterator[None]:
        """Surrounds a wait for a lock. Raises if the handlers' loop would bury the lock's holder."""
        is_loop = self.current is self.main_thread
        buried = [one for one in self._waits if is_loop and one.thread in holders]
        if buried and deadline == math.inf:
            raise Deadlock(_HOLDER_IS_BURIED)

        yield

        # A real thread might have released the lock in time.
        now = time.monotonic()
        if now >= deadline and any(one.could_end(now) for one in buried):
            raise Deadlock(_HOLDER_IS_BURIED)

    def await_briefly(self, pollables: list[Any], deadline: float) -> bool:
        """Waits for a connection without running anything else, which costs far less than `wait`.

        Returns false once the others are due.
        """
        if self.current is self.main_thread and current_job.get() is not NO_JOB:
            self._do_handlers_block = True

        until = self.poller.polled_at + _BREATH_INTERVAL
        return until <= deadline and self.poller.await_only(pollables, until)

    def await_connection(self, wait: Wait) -> bool:
        """Like `wait`."""
        thread = self.current
        if thread.role is not Role.LOOP and not self.handlers.is_busy:
            thread.use_connection()
            pause = _PAUSE_IF_CONTENDED if thread.locks or self._do_handlers_block else _PAUSE
            self._wait_without_handlers(wait, thread.connected_since + pause)
        is_met = self.wait(wait)

        # A thread whose answers are always there in time would otherwise never be ended.
        if self._must_unwind(wait, time.monotonic()):
            raise Unwound
        return is_met

    def _wait_without_handlers(self, wait: Wait, until: float) -> None:
        if time.monotonic() >= until:
            return
        job = self.current.job

        def may_resume() -> bool:
            # A stopped handler needs its loop in order to end.
            return wait.is_met() or job.stopped_at < math.inf

        self.handlers.is_busy = True
        try:
            self.wait(Wait(wait.awaited, may_resume, min(wait.deadline, until), loop=wait.loop))
        finally:
            self.handlers.is_busy = False

    def breathe(self, loop: Loop) -> None:
        """Lets the library send and receive now and then, for code that computes without waiting."""
        if self.network.is_busy or time.monotonic() < self.poller.polled_at + _BREATH_INTERVAL:
            return

        self.wait(Wait(Awaited.RESPONSE, deadline=-math.inf, loop=loop))

    def _wait(self, wait: Wait) -> bool:
        busy_iterations = 0
        while not wait.is_over:
            # Progress counts before timers do, since another thread may have used up the time.
            if self.poller.is_due(time.monotonic()):
                self._poll(0)
            self._excuse_buried(wait.job)
            self._iterate_loops()
            if wait.is_over:
                break

            now = time.monotonic()
            if wait is not self._root and self._must_unwind(wait, now):
                raise Unwound

            due = min((loop.next_due for loop in self._free_loops()), default=math.inf)
            busy_iterations = busy_iterations + 1 if due <= now else 0
            if self._may_start(busy_iterations, now) and self._call_threads(wait, now):
                continue

            if now >= wait.deadline:
                self._poll(0)
                return wait.is_over
            if due > now:
                self._sleep(wait, min(due, wait.deadline), now)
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

    def _poll(self, timeout: float) -> None:
        own_loops = {wait.loop for wait in self._waits if wait.loop}
        self.poller.poll([self.network, self.handlers, *own_loops], self._waits, timeout)

    def _sleep(self, wait: Wait, until: float, now: float) -> None:
        if wait is self._root:
            self._held_up = 0
            return self._poll(until - now)

        self._check_progress(wait, now)
        holds_up_others = self._holds_up_others(wait, now)
        recheck = _TIME_BEFORE_OVERLAP if self._queue else _CHECK_INTERVAL
        self._poll(min(until - now, recheck))

        if holds_up_others:
            self._held_up += time.monotonic() - now
            if self._held_up > _HELD_UP_MAX:
                self._unshared_until = now + _UNSHARED_PERIOD

    # Starting threads.

    def _may_start(self, busy_iterations: int, now: float) -> bool:
        if not (oldest := next(iter(self._queue), None)):
            return False
        is_patient = now < oldest.since + _TIME_BEFORE_START
        return not (0 < busy_iterations < _ITERATIONS_BEFORE_START and is_patient)

    def _call_threads(self, wait: Wait, now: float) -> bool:
        """Returns whether it has called any."""
        if wait is self._root:
            # A job must see the end of each step before its next begins, since that may cancel it.
            oldest: dict[JobState, ThreadState] = {}
            for queued in self._queue:
                oldest.setdefault(queued.job, queued)
            for queued in oldest.values():
                if queued in self._queue:
                    self._call(queued)
            return True

        if len(self._waits) >= _WAITS_MAX:
            return False
        if thread := self._own_thread(wait, now) or self._foreign_thread(wait, now):
            self._call(thread)
        return thread is not None

    def _own_thread(self, wait: Wait, now: float) -> ThreadState | None:
        if wait.awaited is Awaited.RESPONSE:
            return None
        caller = wait.thread
        own = [thread for thread in self._queue if thread.job is wait.job]

        # An `async` handler that blocks is not waiting for its steps.
        includes_steps = wait.awaited is Awaited.LOCK and caller.role is not Role.LOOP
        for thread in own:
            if thread.parent is caller and (includes_steps or thread.role is not Role.STEP):
                return thread
        if wait.awaited is Awaited.TIME or not own:
            return None

        is_core_due = now < wait.began_at + _ANSWER_TIME and wait.job.awaits_core()
        is_answer_due = wait.job.requests > 0 or is_core_due
        return own[0] if caller.role is Role.HANDLER or not is_answer_due else None

    def _foreign_thread(self, wait: Wait, now: float) -> ThreadState | None:
        # Nothing else can end this wait.
        if wait.idle_since < now:
            return next(iter(self._queue))
        if wait.thread.since + _TIME_BEFORE_OVERLAP > now:
            return None

        for one in self._waits:
            thread = one.thread
            is_holding = thread.locks or thread.connected_since < math.inf
            if thread.role is Role.LOOP or is_holding or one.could_end(now):
                return None

        on_stack = {one.job for one in self._waits}
        return next((thread for thread in self._queue if thread.job not in on_stack), None)

    def _call(self, thread: ThreadState) -> None:
        del self._queue[thread]
        context = contextvars.Context()
        context.run(current_job.set, thread.job)

        spare_frames = _FRAMES_PER_THREAD if self._waits else 0
        sys.setrecursionlimit(sys.getrecursionlimit() + spare_frames)
        thread.since = self._excused_at = time.monotonic()
        self.current = thread
        try:
            context.run(thread.run)
        finally:
            self.current = self.network_thread
            sys.setrecursionlimit(sys.getrecursionlimit() - spare_frames)

        if self._waits:
            self._poll(0)
            self._excuse_buried(thread.job)

    def _excuse_buried(self, running: JobState) -> None:
        """Stops the clock of each step that could go on, were it not for the running job."""
        now = time.monotonic()
        elapsed = now - self._excused_at
        self._excused_at = now

        held_up = {one.job for one in self._waits if one.job is not running and one.could_end(now)}
        for one in self._waits:
            if one.job in held_up and one.thread.leash:
                one.thread.leash.postpone(elapsed)

    # Ending threads.

    def _holds_up_others(self, wait: Wait, now: float) -> bool:
        """Whether work of another job could go on if this wait's thread ended."""
        core = self.poller.core
        if (
            self.handlers.is_busy
            and self.handlers.next_due <= now
            and core
            and core.job_count() > 1
        ):
            return True
        if any(one.job is not wait.job and one.could_end(now) for one in self._waits):
            return True
        return any(thread.job is not wait.job for thread in self._queue)

    def _must_unwind(self, wait: Wait, now: float) -> bool:
        if self._root and self._root.is_met():
            return True

        if wait.job.has_ended:
            since = wait.began_at if wait.thread.role is Role.LOOP else wait.thread.since
            if now >= since + _LEFTOVER_GRACE and self._holds_up_others(wait, now):
                return True
        elif now >= wait.job.stopped_at + _STOP_GRACE and self.handlers.is_busy:
            # A handler that blocks its loop cannot get its cancellation.
            return True

        # The threads that a step has started end with it.
        thread = wait.thread
        while thread.role in (Role.POOL_ITEM, Role.THREAD) and thread.parent:
            thread = thread.parent
        return thread.leash is not None and thread.leash.is_left_behind()

    def _check_progress(self, wait: Wait, now: float) -> None:
        """Raises if a wait is hopeless."""
        if wait.awaited is Awaited.RESPONSE or wait.is_for_node:
            return

        thread = wait.thread
        buried = (one for one in self._waits[:-1] if one.job is wait.job)
        if thread.role is Role.THREAD and any(one.could_end(now) for one in buried):
            thread.buries_since = min(thread.buries_since, now)
            if now >= thread.buries_since + _BURIED_MAX:
                raise Deadlock(f"this thread has held up another for {_BURIED_MAX:g} s. {_ADVICE}")

        wait.idle_since = math.inf if self._could_be_woken(wait) else min(wait.idle_since, now)
        if now >= wait.idle_since + _DEADLOCK_AFTER:
            raise Deadlock(f"no thread that can run will ever end this wait. {_ADVICE}")

    def _could_be_woken(self, wait: Wait) -> bool:
        """The code of any job may release a lock, unless its loop is blocked."""
        if wait.deadline < math.inf or (wait.loop and wait.loop.watches):
            return True
        if any(loop.watches or loop.has_timers for loop in self._free_loops()):
            return True

        core = self.poller.core
        return wait.job.awaits_core() if self.handlers.is_busy or not core else core.owes_answer()


scheduler = Scheduler()
