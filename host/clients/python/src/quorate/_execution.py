"""Runs a handler of any kind, and contains every way in which it can end."""

import asyncio
import inspect
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from concurrent.futures import Future
from contextlib import AbstractContextManager, aclosing, closing
from dataclasses import replace
from typing import Any, Protocol

from . import _handover, _loops, _trace
from ._failure import Failure
from ._job import Handler, Job
from ._values import encode, encode_part
from ._workflow.dual import perform

# The result, a failure, or `None` after a generator, whose result is what it has written.
Outcome = bytes | Failure | None
# Takes a part of the output. If it returns a future, the generator waits for that.
Write = Callable[[bytes], Future[None] | None]
# Runs a coroutine to its end, for a thread that has no event loop.
Await = Callable[[Coroutine[Any, Any, object]], object]


class Execution(Protocol):
    """A started handler. `ended` resolves once it has stopped, also after a cancellation."""

    ended: Future[Outcome]

    def cancel(self) -> None: ...


Executor = Callable[[Job, Write], Execution]

# Stands for the value of a generator that has ended.
_WRITTEN = object()


def run_blocking(handler: Handler, job: Job, write: Write, wait_for: Await) -> Outcome:
    try:
        with _span(job):
            _enter(job)
            value = handler(job)
            if inspect.isawaitable(value) or inspect.isasyncgen(value):
                value = wait_for(_resolve(value, job, write))
            outcome: Outcome = _finish(value, job, write)
    except BaseException as error:  # noqa: BLE001 - any ending fails only the attempt
        outcome = Failure.of(error)
    final: Outcome = perform(_leave(job, outcome))
    return final


async def _run_async(handler: Handler, job: Job, write: Write) -> Outcome:
    try:
        with _span(job):
            value = await _resolve(handler(job), job, write)
            if inspect.isgenerator(value):
                outcome: Outcome = await asyncio.to_thread(_finish, value, job, write)
            else:
                outcome = _finish(value, job, write)
    except BaseException as error:  # noqa: BLE001 - any ending fails only the attempt
        outcome = Failure.of(error)
    return await _leave(job, outcome)


def _enter(job: Job) -> None:
    if job._run:
        job._run.enter()


async def _leave(job: Job, outcome: Outcome) -> Outcome:
    """Completes a workflow's journal, which has to precede the report of the outcome."""
    if not (run := job._run):
        return outcome
    try:
        if not job.cancelled:
            await run.finish(outcome.error if isinstance(outcome, Failure) else None)
    except BaseException as error:  # noqa: BLE001 - any ending fails only the attempt
        return Failure.of(error)
    finally:
        run.leave()

    if isinstance(outcome, Failure) and run.has_bad_input:
        return replace(outcome, ends_run=True)
    return outcome


def _span(job: Job) -> AbstractContextManager[None]:
    return _trace.handler_span(job.capability, job.traceparent, job.token is not None)


async def _resolve(value: object, job: Job, write: Write) -> object:
    _enter(job)
    if inspect.isawaitable(value):
        value = await value
    if inspect.isasyncgen(value):
        await _drain_async(value, job, write)
        return _WRITTEN
    return value


def _finish(value: object, job: Job, write: Write) -> bytes | None:
    if inspect.isgenerator(value):
        _drain(value, job, write)
        return None
    return None if value is _WRITTEN else encode(value)[0]


def _drain(parts: Generator[object, Any, object], job: Job, write: Write) -> None:
    with closing(parts):
        while not job.cancelled:
            try:
                part = next(parts)
            except StopIteration as end:
                write(encode_part(end.value))
                return
            if caught_up := write(encode_part(part)):
                caught_up.result()


async def _drain_async(parts: AsyncGenerator[object, Any], job: Job, write: Write) -> None:
    async with aclosing(parts):
        async for part in parts:
            if job.cancelled:
                return
            caught_up = write(encode_part(part))
            # A generator that never awaits must not keep the loop from other handlers.
            await (asyncio.wrap_future(caught_up) if caught_up else asyncio.sleep(0))


class InProcess:
    """Runs an `async` handler on the program's event loop, and any other on a new thread."""

    def __init__(
        self, handler: Handler, loop: asyncio.AbstractEventLoop, job: Job, write: Write
    ) -> None:
        self.ended: Future[Outcome] = _loops.promise()
        self._loop, self._job = loop, job
        self._task: asyncio.Task[Any] | None = None
        if inspect.iscoroutinefunction(handler) or inspect.isasyncgenfunction(handler):
            self._spawn(_run_async(handler, job, write), self.ended)
        else:
            _loops.start_thread(
                lambda: self.ended.set_result(run_blocking(handler, job, write, self._wait_for))
            )

    def cancel(self) -> None:
        self._job._cancelled.set()
        _loops.post(self._loop, lambda: self._task and self._task.cancel())

    def _spawn(self, work: Coroutine[Any, Any, object], ended: Future[Any]) -> None:
        """`work` raises nothing, but it may be cancelled before it starts."""

        def settle(task: asyncio.Task[object]) -> None:
            cancelled = task.cancelled()
            ended.set_result(Failure.of(asyncio.CancelledError()) if cancelled else task.result())

        def start() -> None:
            self._task = self._loop.create_task(work)
            self._task.add_done_callback(settle)
            if self._job.cancelled:
                self._task.cancel()

        _handover.call_soon(self._loop, start)

    def _wait_for(self, work: Coroutine[Any, Any, object]) -> object:
        async def contained() -> object:
            try:
                return await work
            except BaseException as error:  # noqa: BLE001 - raised again on the handler's thread
                return Failure.of(error)

        ended = _loops.promise()
        self._spawn(contained(), ended)
        value = ended.result()
        if isinstance(value, Failure) and value.error is not None:
            raise value.error
        return value
