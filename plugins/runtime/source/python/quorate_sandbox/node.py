"""The library's `Link` and `Platform` in a node, which runs the worker's core."""

import asyncio
import json
import threading
import time
from collections.abc import Callable, Mapping
from contextvars import Context, copy_context
from functools import partial

from wit_world.imports import core

from quorate import Job
from quorate._execution import Execution, Served, core_settings
from quorate._layer import Layer
from quorate._link import Json, Leash, Platform
from quorate._workflow.context import current_try
from quorate_runtime import exchange

from . import output, threads
from .scheduler import scheduler
from .waits import Awaited, JobState, Role, Wait, current_job, deadline_in

# Seconds by which a thread's clock may start after the thread itself.
_CLOCK_SLACK = 0.01


class Core:
    """The `Link`, and the scheduler's view of the core."""

    def __init__(self, served: Mapping[str, Served]) -> None:
        # Each would hold the only stack for as long as it runs.
        plain = [capability for capability, one in served.items() if not one.is_async]
        core.configure(json.dumps(core_settings(served, None)), plain)
        self._layer = Layer(self, _Sandbox(), scheduler.handlers, partial(_Execution, served))
        exchange.origin = _origin

    def send(self, messages: str, data: bytes) -> None:
        core.send(messages, data)

    def receive(self) -> tuple[str, bytes] | None:
        batch = core.receive(self._takes_jobs())
        return (batch.messages, batch.data) if batch else None

    def subscribe(self) -> object:
        return core.subscribe(self._takes_jobs())

    def _takes_jobs(self) -> bool:
        return scheduler.is_stack_free and (not self._layer.jobs or scheduler.may_share)

    def pump(self) -> None:
        # The news is about any job, and not about the one whose thread is waiting.
        Context().run(self._pump)

    def _pump(self) -> None:
        self._layer.flush()
        self._layer.write_log()

    def has_commands(self) -> bool:
        return self._layer.is_due

    def is_idle(self) -> bool:
        return not (self._layer.jobs or self._layer.is_due) and core.is_idle()

    def owes_answer(self) -> bool:
        jobs = self._layer.jobs.values()
        return any(isinstance(job, Execution) and job.awaits_core for job in jobs)

    def job_count(self) -> int:
        return len(self._layer.jobs)


class _Execution(Execution):
    """Tells the scheduler and the log on whose behalf the code runs."""

    def __init__(self, served: Mapping[str, Served], layer: Layer, start: Json) -> None:
        super().__init__(served, layer, start)
        self._state = JobState(start["id"], lambda: self.awaits_core, start["job"])

    def on_news(self, news: Json, data: bytes) -> None:
        if news["type"] == "stop":
            self._state.stopped_at = min(self._state.stopped_at, time.monotonic())
        super().on_news(news, data)

    async def run_async(self, job: Job) -> None:
        current_job.set(self._state)
        await super().run_async(job)

    def _start_thread(self, job: Job) -> None:
        current_job.set(self._state)
        super()._start_thread(job)

    def _end(self) -> None:
        self._state.has_ended = True
        # The state may live on in the context of a task, and must not keep the job alive.
        self._state.awaits_core = lambda: False
        output.finish(self._state)
        super()._end()


class _Sandbox(Platform):
    # Every wait runs the scheduler, which takes the news.
    block_max = None

    def start_thread(self, target: Callable[[], object], leash: Leash | None = None) -> None:
        """A worker lets a thread run on that it has left behind. Here, it would hold up all others."""
        run = partial(_run_leashed, target, leash) if leash else target
        thread = threading.Thread(target=copy_context().run, args=(run,), daemon=True)
        threads.start(thread, Role.STEP if leash else Role.HANDLER, leash)

    def cancel_event(self) -> threading.Event:
        return _Cancelled()

    def redact(self, cause: str) -> str | None:
        redacted: str | None = core.redact(cause)
        return redacted


def _origin() -> bytes | None:
    """Tells the node to which trace and step a request belongs."""
    if (job := current_job.get().number) is None:
        return None
    this_try = current_try.get()
    return b"%d/%d" % (job, this_try.id) if this_try else b"%d" % job


def _run_leashed(target: Callable[[], object], leash: Leash) -> None:
    # The timer makes the scheduler look at the leash, whatever the thread waits for.
    timer: asyncio.TimerHandle | None = None
    if leash.timeout is not None:
        timer = scheduler.network.call_later(leash.timeout + _CLOCK_SLACK, lambda: None)

    try:
        target()
    finally:
        if timer:
            timer.cancel()


class _Cancelled(threading.Event):
    """Only the node ends this wait, so it is no deadlock."""

    def wait(self, timeout: float | None = None) -> bool:
        wait = Wait(Awaited.TIME, self.is_set, deadline_in(timeout), is_for_node=True)
        return scheduler.wait(wait)
