"""Calls the functions of steps, with their timeouts. The core decides on retries, and records them."""

import asyncio
import inspect
import math
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from typing import Any

from .. import _failure, _loops, _trace
from .._errors import Cancelled, LockLostError, TimedOutError
from .._layer import Layer, quoted, to_command
from .._link import Json
from .._retry_later import RetryLater
from . import causes, dual, quiet
from .branches import Branches
from .context import current_try
from .operations import Operation, StepPlan

_CANCELLED = '"cancelled"'


@dataclass(eq=False, slots=True)
class Try:
    """One call of a step's function. It is also the `Leash` of its thread."""

    steps: "Steps"
    operation: Operation
    plan: StepPlan
    id: int
    task: asyncio.Task[Any] | None = None
    # A task that is cancelled before its start runs none of its code, and would report no end.
    has_started: bool = False
    # A thread cannot be cancelled, so its result is still recorded.
    is_on_thread: bool = False
    is_cancelled: bool = False
    # Whatever the function of an aborted try still does is ignored.
    is_aborted: bool = False
    # Whether the function has lost a lock, which leaves its effect in doubt.
    has_lost_lock: bool = False
    event_bytes: int = 0
    # By `time.monotonic`, once the function has started.
    deadline: float = math.inf

    @property
    def name(self) -> str:
        return self.operation.name

    @property
    def timeout(self) -> float | None:
        return self.plan.timeout

    def is_left_behind(self) -> bool:
        return self.is_aborted or time.monotonic() >= self.deadline

    def postpone(self, seconds: float) -> None:
        self.deadline += seconds

    def start_clock(self) -> None:
        if self.plan.timeout is not None:
            self.deadline = time.monotonic() + self.plan.timeout

    def cancel(self) -> None:
        if not self.is_cancelled:
            self.is_cancelled = True
            if self.task and self.has_started:
                dual.cancel(self.task)


class Steps:
    """The running tries of one attempt. The public methods need the layer's lock."""

    def __init__(self, layer: Layer, job: int, branches: Branches) -> None:
        self._layer = layer
        self._job = job
        self._branches = branches
        # By the number of their step.
        self.running: dict[int | None, Try] = {}
        # Called once no try runs any more.
        self.on_idle: Callable[[], None] | None = None

    def start(self, operation: Operation, id: int) -> None:
        assert operation.plan
        this_try = self.running[operation.number] = Try(self, operation, operation.plan, id)

        # A blocking handler may have started the step within an `asyncio.run`.
        if operation.loop and operation.loop.is_closed():
            operation.loop = None

        if self._branches.has_ended:
            self._end(this_try, _CANCELLED)
        elif not (loop := operation.loop):
            self._start_blocking(this_try)
        elif loop is dual.running_loop():
            self._create_task(loop, this_try)
        else:
            _loops.post(loop, partial(self._create_task, loop, this_try))

    def cancel(self, step: int) -> None:
        if (this_try := self.running.get(step)) and not this_try.is_on_thread:
            this_try.cancel()

    def abort(self, step: int) -> None:
        if this_try := self.running.get(step):
            this_try.is_aborted = True
            this_try.cancel()
            self._remove(this_try)

    def cancel_all(self) -> None:
        self.on_idle = None
        for this_try in self.running.values():
            this_try.cancel()

    def _create_task(self, loop: asyncio.AbstractEventLoop, this_try: Try) -> None:
        context = this_try.operation.context
        assert context is not None
        this_try.task = loop.create_task(self._execute(this_try), context=context.copy())

    def _start_blocking(self, this_try: Try) -> None:
        operation = this_try.operation
        is_interruptible = this_try.plan.is_interruptible and not operation.is_compensation
        waiter = next(
            (it for it in self._branches.waits.values() if operation in it.operations), None
        )

        if waiter and not waiter.loop and len(waiter.operations) == 1 and not is_interruptible:
            # The function may need the calling thread, as for an SQLite connection.
            waiter.to_run = partial(self._execute, this_try)
            return self._branches.wake(waiter)

        assert operation.context is not None
        try:
            operation.context.copy().run(
                self._layer.platform.start_thread,
                lambda: dual.perform(self._execute(this_try)),
                _Abortable(this_try),
            )
        except RuntimeError as error:  # the system has no further thread
            self._end(this_try, to_command({"failure": _failure.of_crash(error)}))

    async def _execute(self, this_try: Try) -> None:
        this_try.has_started = True
        outer_try = current_try.set(this_try)
        if this_try.operation.loop:
            quiet.owner.set(None)

        outcome: str | tuple[bytes, str | None]
        try:
            if this_try.is_cancelled:
                raise asyncio.CancelledError
            with _trace.step_span(this_try.name):
                value = await self._call(this_try)
        except BaseException as error:  # noqa: BLE001 - the core decides what follows
            outcome = self._failure_of(this_try, error)
        else:
            outcome = self._encoded(this_try, value)
        current_try.reset(outer_try)

        layer = self._layer
        with layer.lock:
            if this_try.is_aborted:
                return
            if not isinstance(outcome, str):
                data, types = this_try.operation.result = outcome
                typed = "" if types is None else f',"types":{quoted(types)}'
                outcome = f'{{"result":{{"data":{layer.attach(data)}{typed}}}}}'
            self._end(this_try, outcome)
            layer.commit()

    def _encoded(self, this_try: Try, value: object) -> str | tuple[bytes, str | None]:
        try:
            return this_try.plan.codec.encode(value)
        except Exception as error:  # noqa: BLE001 - encoding runs the program's own serializers
            # The side effect has happened, so the handler must not take this for a failed step.
            return _after_effect(f"its result cannot be stored: {error}")

    def _failure_of(self, this_try: Try, error: BaseException) -> str:
        if not isinstance(error, Exception | Cancelled):
            if this_try.is_cancelled:
                return _CANCELLED
            return to_command({"failure": _failure.of_crash(error)})
        if isinstance(error, RetryLater):
            return to_command({"failure": _failure.of_step(error)})

        error = causes.without_secrets(error, self._layer.platform.redact)
        if this_try.has_lost_lock or isinstance(error, LockLostError):
            return _after_effect(f"it lost its lock: {_failure.summarize(error)}")

        if not this_try.is_aborted:
            this_try.operation.raised = error
        raised: Json = _failure.of_step(error) | {"cause": causes.describe(error)}
        return to_command({"failure": raised})

    def _end(self, this_try: Try, outcome: str) -> None:
        step = this_try.operation.number
        self._layer.add(self._job, f'{{"end_try":{{"step":{step},"outcome":{outcome}}}}}')
        self._remove(this_try)

    def _remove(self, this_try: Try) -> None:
        del self.running[this_try.operation.number]
        this_try.task = None

        if not self.running and (on_idle := self.on_idle):
            self.on_idle = None
            on_idle()

    async def _call(self, this_try: Try) -> object:
        """Calls a plain or an `async` function, without blocking an event loop."""
        plan = this_try.plan
        loop = dual.running_loop()
        is_async = inspect.iscoroutinefunction(plan.function)

        if is_async and loop and plan.timeout is None:
            coroutine: Any = plan.function(*plan.args)
            return await coroutine
        if is_async or not (loop or plan.timeout is not None):
            this_try.is_on_thread = not is_async
            this_try.start_clock()
            value = plan.function(*plan.args)
        else:
            this_try.is_on_thread = True
            value = await self._on_thread(this_try)
        if not inspect.isawaitable(value):
            return value

        if not loop:
            return _loops.run(_on_own_loop(_within(value, this_try), this_try))
        this_try.is_on_thread = False
        return await _within(value, this_try)

    async def _on_thread(self, this_try: Try) -> object:
        """The timeout counts from the function's start, which other steps may delay in the sandbox."""
        plan = this_try.plan
        started: Future[None] = _loops.promise()
        ended: Future[tuple[object, BaseException | None]] = _loops.promise()

        def target() -> None:
            this_try.start_clock()
            started.set_result(None)

            outcome: tuple[object, BaseException | None]
            try:
                if this_try.is_cancelled:
                    raise asyncio.CancelledError
                outcome = plan.function(*plan.args), None
            except BaseException as error:  # noqa: BLE001 - the caller raises it
                outcome = None, error
            is_late = time.monotonic() >= this_try.deadline
            ended.set_result((None, _timed_out(plan)) if is_late else outcome)

        self._layer.platform.start_thread(target, this_try)
        if plan.timeout is None:
            await dual.result(ended)
        else:
            await dual.result(started)
            while not ended.done() and (left := this_try.deadline - time.monotonic()) > 0:
                await dual.pause(min(left, threading.TIMEOUT_MAX), ended)
        if not ended.done():
            raise _timed_out(plan)

        value, error = ended.result()
        if error is not None:
            raise error
        return value


@dataclass(frozen=True)
class _Abortable:
    """The `Leash` of a thread that also has to report its try's timeout."""

    this_try: Try
    timeout = None

    def is_left_behind(self) -> bool:
        return self.this_try.is_aborted

    def postpone(self, seconds: float) -> None:
        """A function with a timeout runs on a further thread, which has the try as its leash."""


async def _on_own_loop(work: Awaitable[object], this_try: Try) -> object:
    """Lets an abort cancel an `async` function that a blocking handler has called."""
    if this_try.plan.is_interruptible:
        task = this_try.task = asyncio.current_task()
        if task and this_try.is_cancelled:
            task.cancel()
    return await work


async def _within(value: Awaitable[object], this_try: Try) -> object:
    if this_try.timeout is None:
        return await value
    try:
        async with asyncio.timeout(this_try.deadline - time.monotonic()) as limit:
            return await value
    except TimeoutError:
        if limit.expired():
            raise _timed_out(this_try.plan) from None
        raise


def _after_effect(summary: str) -> str:
    return to_command({"failure": {"kind": "after_effect", "summary": summary}})


def _timed_out(plan: StepPlan) -> TimedOutError:
    return TimedOutError(f"the step took longer than {plan.timeout:g} s", "timeout")
