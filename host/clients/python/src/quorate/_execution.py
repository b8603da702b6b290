"""Runs a handler of any kind, and contains every way in which it can end."""

import asyncio
import inspect
import itertools
import threading
import time
from collections.abc import AsyncGenerator, Coroutine, Generator, Mapping
from concurrent.futures import Future
from contextlib import AbstractContextManager, aclosing, closing
from dataclasses import dataclass
from types import AsyncGeneratorType, GeneratorType
from typing import Any, Literal

from . import _failure, _loops, _trace
from ._job import Handler, Job
from ._layer import Layer, to_command
from ._link import Json
from ._values import encode, encode_part, without_none
from ._workflow import dual
from ._workflow.run import Run

OnFailure = Literal["fail", "pause"]
# The result, which follows any output of a generator, or the handler's error.
Outcome = bytes | BaseException

# After this much output, a generator waits until the core takes more.
_SPACE_BYTES = 256 << 10


@dataclass(frozen=True)
class Served:
    """A handler with its options."""

    handler: Handler
    is_async: bool
    is_strict: bool
    step_retries: int
    on_failure: OnFailure | None


def core_settings(served: Mapping[str, Served], version: str | None) -> Json:
    handlers = {
        name: without_none(is_lenient=not one.is_strict, on_failure=one.on_failure)
        for name, one in served.items()
    }
    return {"handlers": handlers, "version": version}


class Execution:
    """One job. An `async` handler runs on the layer's loop, and any other on a thread of its own."""

    def __init__(self, served: Mapping[str, Served], layer: Layer, start: Json) -> None:
        self._layer = layer
        self._served = served[start["capability"]]
        self._number: int = start["job"]
        self._requests = itertools.count(1)
        self._run: Run | None = None
        if "token" in start:
            self._run = Run(layer, start, self._requests, self._served.step_retries)

        self._task: asyncio.Task[Any] | None = None
        # A task that is cancelled before its start runs none of its code, and would report no end.
        self._is_cancellable = False
        self._is_stopped = False
        self._on_stop: threading.Event | None = None
        self._has_returned = False
        self._unpaced_bytes = 0
        # The request for space on which a generator waits.
        self._space: tuple[int, Future[None]] | None = None

    def job_of(self, start: Json, data: bytes) -> Job:
        return Job(
            data,
            start["id"],
            start["capability"],
            start["content_type"],
            start["attempt"],
            start.get("traceparent"),
            start.get("token"),
            start.get("labels", {}),
            start.get("swarm"),
            self,
            self._run,
            start.get("fairness_key"),
        )

    def begin(self, start: Json, input: bytes) -> None:
        job = self.job_of(start, input)
        if self._served.is_async:
            self._spawn(self.run_async(job))
        else:
            self._layer.context.copy().run(self._start_thread, job)

    # The core's side.

    def on_news(self, news: Json, data: bytes) -> None:
        if news["type"] == "stop":
            self._stop()
        elif self._space and self._space[0] == news.get("request"):
            self._release_generator()
        elif self._run:
            self._run.on_news(news, data)

    @property
    def awaits_core(self) -> bool:
        """Whether the core can end a wait of the handler without any step ending first."""
        return bool(self._space or (self._run and self._run.awaits_core))

    def _stop(self) -> None:
        self._is_stopped = True
        if self._on_stop:
            self._on_stop.set()
        self._release_generator()

        if self._task and self._is_cancellable:
            dual.cancel(self._task)
        if self._run:
            self._run.on_stopped()
        if self._has_returned:
            self._end()

    def _release_generator(self) -> None:
        if space := self._space:
            self._space = None
            space[1].set_result(None)

    def _conclude(self, outcome: Outcome) -> None:
        layer = self._layer
        run = self._run
        raised = None
        if not (isinstance(outcome, bytes) or self._is_stopped):
            raised = _failure.of_handler(outcome, run.operation_behind(outcome) if run else None)

        with layer.lock:
            self._task = None
            self._has_returned = True
            if run:
                run.on_returned(has_succeeded=isinstance(outcome, bytes))

            if raised:
                layer.add(self._number, to_command({"return": {"failure": raised}}))
            elif isinstance(outcome, bytes):
                layer.add(self._number, f'{{"return":{{"result":{layer.attach(outcome)}}}}}')

            if run and run.steps.running and not self._is_stopped:
                run.steps.on_idle = self._end
            else:
                self._end()
            layer.commit()

    def _end(self) -> None:
        if self._number in self._layer.jobs:
            self._layer.end(self._number)

    # The job's side.

    def is_cancelled(self) -> bool:
        self._layer.breathe()
        return self._is_stopped

    def wait_cancelled(self, timeout: float) -> bool:
        platform = self._layer.platform
        with self._layer.lock:
            on_stop = self._on_stop = self._on_stop or platform.cancel_event()

        deadline = time.monotonic() + timeout
        while not self.is_cancelled() and (left := deadline - time.monotonic()) > 0:
            on_stop.wait(min(left, platform.block_max or threading.TIMEOUT_MAX))
        return self._is_stopped

    def report(self, done_ppm: int, note: str) -> None:
        with self._layer.lock:
            if self._run and not self._has_returned:
                progress = {"progress": {"done_ppm": done_ppm, "note": note}}
                self._layer.add(self._number, to_command(progress))
                self._layer.flush()

    def _write(self, part: bytes) -> Future[None] | None:
        """Adds to the output. If this returns a future, the generator waits for that."""
        layer = self._layer
        has_space = None
        with layer.lock:
            if self._is_stopped or not part:
                return None
            layer.add(self._number, f'{{"output":{layer.attach(part)}}}')

            self._unpaced_bytes += len(part)
            if self._unpaced_bytes >= _SPACE_BYTES:
                self._unpaced_bytes = 0
                has_space = _loops.promise()
                self._space = next(self._requests), has_space
                layer.add(self._number, f'{{"await_space":{self._space[0]}}}')

            # The generator may block before it yields again.
            layer.flush()
        return has_space

    # The handler.

    def run_blocking(self, job: Job) -> None:
        outcome: Outcome
        try:
            with _span(job):
                if self._run:
                    self._run.enter()
                value = self._served.handler(job)
                if inspect.isawaitable(value) or isinstance(value, AsyncGeneratorType):
                    value = self._wait_for(self._resolve(value))
                outcome = self._finish(value)
        except BaseException as error:  # noqa: BLE001 - any ending fails only the attempt
            outcome = error

        if self._run:
            outcome = dual.perform(self._run.finish(outcome))
        self._conclude(outcome)

    async def run_async(self, job: Job) -> None:
        outcome: Outcome
        try:
            self._allow_cancel()
            with _span(job):
                value = await self._resolve(self._served.handler(job))
                if isinstance(value, GeneratorType):
                    outcome = await asyncio.to_thread(self._finish, value)
                else:
                    outcome = encode(value)[0]
        except BaseException as error:  # noqa: BLE001 - any ending fails only the attempt
            outcome = error

        if self._run:
            outcome = await self._run.finish(outcome)
        self._conclude(outcome)

    def _allow_cancel(self) -> None:
        self._is_cancellable = True
        if self._is_stopped:
            raise asyncio.CancelledError

    async def _resolve(self, value: Any) -> object:
        if self._run:
            self._run.enter()
        if not isinstance(value, AsyncGeneratorType):
            value = await value
        if isinstance(value, AsyncGeneratorType):
            return await self._drain_async(value)
        return value

    def _finish(self, value: object) -> bytes:
        return self._drain(value) if isinstance(value, GeneratorType) else encode(value)[0]

    def _drain(self, parts: Generator[object, Any, object]) -> bytes:
        with closing(parts):
            while not self._is_stopped:
                try:
                    part = next(parts)
                except StopIteration as end:
                    self._write(encode_part(end.value))
                    break
                if has_space := self._write(encode_part(part)):
                    has_space.result()
        return b""

    async def _drain_async(self, parts: AsyncGenerator[object, Any]) -> bytes:
        async with aclosing(parts):
            async for part in parts:
                if self._is_stopped:
                    break
                has_space = self._write(encode_part(part))
                # A generator that never awaits must not keep the loop from other handlers.
                await (dual.result(has_space) if has_space else asyncio.sleep(0))
        return b""

    def _start_thread(self, job: Job) -> None:
        try:
            self._layer.platform.start_thread(lambda: self.run_blocking(job))
        except RuntimeError as error:  # the system has no further thread
            self._conclude(error)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        loop = self._layer.loop
        assert loop
        if loop is dual.running_loop():
            self._task = loop.create_task(work, context=self._layer.context.copy())
        else:
            _loops.post(loop, lambda: self._spawn(work))

    def _wait_for(self, work: Coroutine[Any, Any, object]) -> object:
        """Runs a coroutine to its end, for a thread that has no event loop."""
        if not (loop := self._layer.loop):
            return _loops.run(work)

        async def contained() -> tuple[object, BaseException | None]:
            try:
                self._task = asyncio.current_task()
                with closing(work):
                    self._allow_cancel()
                    return await work, None
            except BaseException as error:  # noqa: BLE001 - raised again on the handler's thread
                return None, error

        value, error = asyncio.run_coroutine_threadsafe(contained(), loop).result()
        if error:
            raise error
        return value


def _span(job: Job) -> AbstractContextManager[None]:
    return _trace.handler_span(job.capability, job.traceparent, job.token is not None)
