"""Runs the functions of steps, with their timeouts and retries, and records their results."""

import asyncio
import inspect
import itertools
import math
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent import futures
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Protocol

from .. import _loops
from .._errors import Cancelled, LockLostError, PermanentError, StepFailed, TimedOutError
from .._failure import Failure, summarize
from .._retry_later import RetryLater
from .._values import clip
from . import causes, dual, quiet
from .events import Emitted, StepTry
from .failures import note_failure
from .gate import Gate
from .history import RETRY, note
from .journal import RUNNING, Addition, Journal
from .operations import Operation, State, StepPlan
from .publisher import Publisher

# Seconds up to which the pause doubles, as it does between a task's attempts.
_BACKOFF_MAX = 30.0
# A longer pause is a timer in the journal, so that it holds no slot.
_PAUSE_IN_SLOT_MAX = 1.0
# As much of an error as a task's record keeps.
_ERROR_BYTES_MAX = 4096
# Seconds after which a running step is noted in the journal.
_NOTICE_AFTER = 1.0
# Seconds for which a step that no branch waits for any more may still hold up the attempt.
_ABANDONED_TIMEOUT = 10.0
# The same after another branch's failure. It is finite because the step may wait for that branch.
_ABANDONED_FOR_FAILURE_TIMEOUT = 600.0

# The journal and the try of the step whose function is running.
current: ContextVar[tuple[Journal, StepTry] | None] = ContextVar("quorate_step", default=None)

# Orders the failures that have the same `seq` before them, behind any that are recorded.
_failures = itertools.count(1 << 32)


class Listener(Protocol):
    """Each method is called under the journal's lock."""

    @property
    def has_interrupted(self) -> bool: ...

    def settle(self, operation: Operation) -> None: ...

    def back_off(self, operation: Operation, timer: str) -> None: ...

    def renew(self, operation: Operation) -> None: ...

    def on_aborted(self, operation: Operation, events: list[Emitted]) -> None: ...

    def stop(self, error: Exception) -> None: ...

    def on_steps_changed(self) -> None: ...


@dataclass(eq=False, slots=True)
class _Running:
    # Only a running step refers to the scheduler, so that no reference cycle outlasts an attempt.
    listener: Listener
    # The journal's `seq` at the start.
    began_after: int
    is_interruptible: bool
    started: float = field(default_factory=time.monotonic)
    task: asyncio.Task[Any] | None = None
    # A thread cannot be cancelled, so its result is still recorded.
    is_on_thread: bool = False
    is_cancelled: bool = False
    # Whatever the function of an aborted step still does is ignored.
    is_aborted: bool = False
    # The latest try, unless it has failed.
    this_try: StepTry | None = None
    # Whether the latest try has lost a lock, which leaves its effect in doubt.
    has_lost_lock: bool = False
    is_noted: bool = False
    is_recording: bool = False
    # Whether the write of its result ends the step, so that its task need not wait for that.
    ends_with_write: bool = False
    given_up_at: float = math.inf


class Steps:
    """The running steps. All methods but `execute` need the journal's lock."""

    def __init__(self, journal: Journal, publisher: Publisher, gate: Gate) -> None:
        self._publisher = publisher
        self._journal = journal
        self._gate = gate
        self._running: dict[Operation, _Running] = {}
        self._interruptible_count = 0
        self._is_draining = False

    @property
    def are_running(self) -> bool:
        if not self._running:
            return False
        now = time.monotonic()
        return any(now < step.given_up_at for step in self._running.values())

    @property
    def are_executing(self) -> bool:
        """Whether a running step has no outcome yet."""
        now = time.monotonic()
        return any(now < it.given_up_at and not it.is_recording for it in self._running.values())

    @property
    def are_recording(self) -> bool:
        return any(step.is_recording for step in self._running.values())

    def start(self, operation: Operation, listener: Listener) -> None:
        assert operation.plan and operation.context is not None
        if not self._running:
            self._journal.each_tick(partial(self._tick, listener))
        operation.state = State.RUNNING
        operation.has_begun = True
        is_interruptible = operation.plan.is_interruptible and not listener.has_interrupted
        step = self._running[operation] = _Running(listener, self._journal.seq, is_interruptible)
        if is_interruptible:
            self._interruptible_count += 1
            self._journal.watch_cancel(True)

        context = operation.context.copy()
        waiter = next(iter(operation.waits), None)
        if loop := operation.loop:
            context.run(quiet.owner.set, None)

            def create_task() -> None:
                step.task = loop.create_task(self._execute(operation, step), context=context)

            if loop is dual.running_loop():
                create_task()
            else:
                _loops.post(loop, create_task)
        elif (
            waiter and not waiter.loop and waiter.operations == [operation] and not is_interruptible
        ):
            # The function may need the calling thread, as for an SQLite connection.
            waiter.to_run = operation
            waiter.wake()
        else:
            _loops.start_thread(
                lambda: context.run(dual.perform, self._execute(operation, step)),
                lambda: step.is_aborted,
            )

    def note_running(self, operation: Operation, took_ms: int, *, precedes_steps: bool) -> None:
        if operation.mark:
            self._journal.add(operation.mark, precedes_steps=False)
        running = note(RUNNING + operation.name, True, took_ms=took_ms)
        self._journal.events.keep_emitted()
        self._journal.add(running, precedes_steps=precedes_steps)

    def abort_interruptible(self) -> None:
        """Ends the interruptible steps at once, and keeps the events of their current tries."""
        for operation, step in list(self._running.items()):
            if not step.is_interruptible or step.is_recording or step.is_cancelled:
                continue
            step.is_aborted = True
            _cancel(step)
            self._remove(operation)

            events = []
            if this_try := step.this_try:
                self._journal.events.open_tries.discard(this_try)
                events = this_try.events
            step.listener.on_aborted(operation, events)

    def _remove(self, operation: Operation) -> None:
        if self._running.pop(operation).is_interruptible:
            self._interruptible_count -= 1
            self._journal.watch_cancel(self._interruptible_count > 0)

    def abandon(self, operation: Operation, *, for_failure: bool) -> None:
        """The handler has stopped waiting for a step, because of a timer, a race or a failure.

        After a failure, the next attempt would repeat the step, so it gets time to finish.
        """
        if not (step := self._running.get(operation)) or step.is_recording:
            return
        if not (for_failure or step.is_on_thread):
            _cancel(step)
        if not (for_failure and step.is_on_thread):
            will_repeat = for_failure and not step.listener.has_interrupted
            timeout = _ABANDONED_FOR_FAILURE_TIMEOUT if will_repeat else _ABANDONED_TIMEOUT
            step.given_up_at = min(step.given_up_at, time.monotonic() + timeout)

    def give_up_unwanted(self) -> None:
        """No attempt follows a success, so none needs the results of these steps."""
        for operation, step in self._running.items():
            if not (operation.is_wanted or step.is_recording):
                step.given_up_at = 0

    def drain(self) -> None:
        """Lets the running tries end, and starts no further one."""
        self._is_draining = True

    def cancel_all(self) -> None:
        for step in self._running.values():
            _cancel(step)

    def _tick(self, listener: Listener) -> bool:
        now = time.monotonic()
        has_notes = False
        for operation, step in self._running.items():
            self._gate.on_step(now - step.started)
            if now >= step.given_up_at and not step.is_on_thread:
                _cancel(step)
            elif now - step.started >= _NOTICE_AFTER and not (step.is_noted or step.is_recording):
                self.note_running(operation, _took_ms(step), precedes_steps=False)
                step.is_noted = has_notes = True

        if has_notes:
            self._journal.start(self._journal.flush)
        listener.on_steps_changed()
        return bool(self._running)

    async def execute(self, operation: Operation) -> None:
        """Runs a step that `start` has been called for. The outcome goes to the listener."""
        await self._execute(operation, self._running[operation])

    async def _execute(self, operation: Operation, step: _Running) -> None:
        try:
            await self._try_until_done(operation, step)
        except BaseException as error:  # noqa: BLE001 - the handler gets it
            with self._journal.lock:
                if step.is_aborted:
                    return
                if step.is_cancelled and operation.state is State.RUNNING:
                    step.listener.renew(operation)
                else:
                    self._settle_unrecorded(operation, step, error)
        finally:
            if not step.ends_with_write:
                with self._journal.lock:
                    self._end(operation, step)

    def _end(self, operation: Operation, step: _Running) -> None:
        if self._running.get(operation) is step:
            self._remove(operation)
        step.listener.on_steps_changed()

    async def _try_until_done(self, operation: Operation, step: _Running) -> None:
        plan = operation.plan
        assert plan
        while True:
            self._journal.check()
            try:
                value, this_try = await self._try_once(operation.name, plan, step)
            except RetryLater as deferral:
                return self._stop(step, deferral)
            except (Exception, Cancelled) as raised:  # noqa: BLE001 - the handler gets it as the cause
                if step.is_aborted:
                    return None
                error = await causes.without_secrets(raised, self._journal)
                self._gate.on_step_failed(operation.name, Failure.of(error))

                cause = summarize(error)
                with self._journal.lock:
                    if step.is_aborted:
                        return None
                    pause = _pause(plan, operation.tries)
                    operation.tries += 1
                    operation.failed_tries += 1
                    operation.last_error = cause
                    if step.has_lost_lock or isinstance(error, LockLostError):
                        reason = f"the step {operation.name!r} lost its lock: {cause}"
                        return self._stop_after_effect(operation, step, reason)

                    is_final = isinstance(error, PermanentError | Cancelled)
                    if pause is None or is_final or self._is_draining:
                        return self._fail(operation, step, error)
            else:
                return await self._record(operation, step, value, this_try)

            # A step that backs off is interrupted by a graceful cancel, and gets no further try.
            backs_off = pause > _PAUSE_IN_SLOT_MAX or self._journal.awaits_interruption
            is_leaving = backs_off or self._gate.is_closed()
            if is_leaving and await self._hand_over(operation, step, pause):
                return None
            await dual.pause(pause, self._journal.stopped())

    async def _try_once(self, name: str, plan: StepPlan, step: _Running) -> tuple[object, StepTry]:
        """Calls a step's function and collects its events, which are dropped if it raises."""
        with self._journal.lock:
            if step.is_cancelled:
                raise asyncio.CancelledError
            this_try = step.this_try = self._publisher.begin_try(name)

        outer = current.set((self._journal, this_try))
        started = time.monotonic()
        has_failed = True
        try:
            value = await _call(plan, step)
            has_failed = False
            return value, this_try
        finally:
            with self._journal.lock:
                self._publisher.end_try(this_try, has_failed=has_failed)
                step.has_lost_lock = this_try.has_lost_lock
                if has_failed:
                    step.this_try = None
            current.reset(outer)
            self._gate.on_step(time.monotonic() - started)

    async def _hand_over(self, operation: Operation, step: _Running, pause: float) -> bool:
        """Leaves the pause to the cluster. Returns false if the journal had no space for that."""
        timer = _timer(operation, pause)
        with self._journal.lock:
            self._journal.add(timer, precedes_steps=False)
            note_failure(self._journal, operation)
        await self._journal.request(self._journal.flush)

        with self._journal.lock:
            if step.is_aborted:
                return True
            if not self._journal.entry(timer.name, "sleep"):
                return False
            self._remove(operation)
            step.listener.back_off(operation, timer.name)
            return True

    async def _record(
        self, operation: Operation, step: _Running, value: object, this_try: StepTry
    ) -> None:
        assert operation.plan
        try:
            data, types = operation.plan.codec.encode(value)
        except Exception as error:  # noqa: BLE001 - encoding runs the program's own serializers
            # The side effect has happened, so the handler must not take this for a failed step.
            reason = f"the step {operation.name!r} failed: its result cannot be stored: {error}"
            return self._stop_after_effect(operation, step, reason)

        with self._journal.lock:
            if step.is_aborted:
                return None
            step.is_recording = True
            step.given_up_at = math.inf
            if operation.mark:
                self._journal.add(operation.mark, precedes_steps=False)
            fields: dict[str, object] = {"took_ms": _took_ms(step)}
            if types is not None:
                fields["types"] = types
            result = Addition(
                operation.name, "step", fields, data, step.began_after, events=this_try.events
            )
            self._journal.add(result, precedes_steps=False)

            if dual.running_loop():
                step.ends_with_write = True
                return self._journal.submit(
                    self._journal.flush, lambda _: self._end(operation, step), is_awaited=True
                )
        await self._journal.request(self._journal.flush)

    def _fail(self, operation: Operation, step: _Running, error: BaseException) -> None:
        message = summarize(error)
        fields = {"took_ms": _took_ms(step), "error": message}
        with self._journal.lock:
            if operation.backoff:
                # If another attempt follows, this tells it to start the retries over.
                note_failure(self._journal, operation)
                self._journal.add(_timer(operation, 0))
            if operation.state is State.RUNNING:
                fields["cause"] = causes.describe(error, self._journal.seq)
                operation.failure = Addition(operation.name, "step", fields, None, step.began_after)
                failed = StepFailed._of(operation.name, message, error)
                self._settle_unrecorded(operation, step, failed)

    def _settle_unrecorded(
        self, operation: Operation, step: _Running, error: BaseException
    ) -> None:
        if operation.state is State.RUNNING:
            operation.error = error
            operation.position = self._journal.seq, 1, next(_failures)
            step.listener.settle(operation)

    def _stop_after_effect(self, operation: Operation, step: _Running, reason: str) -> None:
        with self._journal.lock:
            if step.is_aborted:
                return

            # Without the note, a deploy could rename the step, and a cancel would not doubt it.
            operation.failed_tries = max(operation.failed_tries, 1)
            operation.last_error = clip(reason, _ERROR_BYTES_MAX)
            note_failure(self._journal, operation)
            step.listener.stop(PermanentError._after_effect(reason, self._journal.task))

    def _stop(self, step: _Running, error: Exception) -> None:
        with self._journal.lock:
            if not step.is_aborted:
                step.listener.stop(error)


def _took_ms(step: _Running) -> int:
    # Rounding up could date the step's start before the result that it followed.
    return math.floor((time.monotonic() - step.started) * 1000)


def _timer(operation: Operation, pause: float) -> Addition:
    name = f"{RETRY}{operation.tries - 1}/{operation.name}"
    return Addition(name, "sleep", {"sleep_ms": round(pause * 1000)})


def _pause(plan: StepPlan, tries: int) -> float | None:
    """The pause after a failed try, unless it is the last of its round. Each attempt has a round."""
    number = tries % (plan.retries + 1)
    if number == plan.retries:
        return None
    return max(plan.backoff, min(plan.backoff * 2.0 ** min(number, 32), _BACKOFF_MAX))


def _cancel(step: _Running) -> None:
    if not (step.is_cancelled or step.is_recording):
        step.is_cancelled = True
        if task := step.task:
            # Posting lets the task start first. Otherwise `execute` would not run at all.
            _loops.post(task.get_loop(), task.cancel)


async def _call(plan: StepPlan, step: _Running) -> object:
    """Calls a plain or an `async` function, without blocking an event loop."""
    deadline = None if plan.timeout is None else time.monotonic() + plan.timeout
    is_async = inspect.iscoroutinefunction(plan.function)
    if is_async or not (dual.running_loop() or plan.timeout is not None):
        step.is_on_thread = not is_async
        value = plan.function(*plan.args)
    else:
        step.is_on_thread = True
        value = await _on_thread(lambda: plan.function(*plan.args), plan, step)
    if not inspect.isawaitable(value):
        return value

    if not dual.running_loop():
        return _loops.run(_on_own_loop(_within(value, deadline, plan), step))
    step.is_on_thread = False
    return await _within(value, deadline, plan)


async def _on_own_loop(work: Awaitable[object], step: _Running) -> object:
    """Lets an abort cancel an `async` function that a blocking handler has called."""
    if step.is_interruptible:
        task = step.task = asyncio.current_task()
        if task and step.is_cancelled:
            task.cancel()
    return await work


async def _on_thread(function: Callable[[], object], plan: StepPlan, step: _Running) -> object:
    """The sandbox, whose threads run one after another, replaces this function."""
    ended: futures.Future[Any] = _loops.promise()

    def target() -> None:
        try:
            ended.set_result((function(), None))
        except BaseException as error:  # noqa: BLE001 - the caller raises it
            ended.set_result((None, error))

    _loops.start_thread(target, lambda: step.is_aborted)
    if plan.timeout is None:
        await dual.result(ended)
    else:
        await dual.pause(min(plan.timeout, threading.TIMEOUT_MAX), ended)
    if not ended.done():
        raise _timed_out(plan)

    value, error = ended.result()
    if error is not None:
        raise error
    return value


async def _within(value: Awaitable[object], deadline: float | None, plan: StepPlan) -> object:
    if deadline is None:
        return await value
    try:
        async with asyncio.timeout(deadline - time.monotonic()) as limit:
            return await value
    except TimeoutError:
        if limit.expired():
            raise _timed_out(plan) from None
        raise


def _timed_out(plan: StepPlan) -> TimedOutError:
    return TimedOutError(f"the step took longer than {plan.timeout:g} s", "timeout")
