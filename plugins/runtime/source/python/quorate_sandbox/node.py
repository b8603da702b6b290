"""The library's `Link` and `Platform` in a node, which runs the worker's core."""

import asyncio
import json
import math
import threading
import time
from collections.abc import Callable, Mapping
from contextvars import copy_context
from functools import partial

from wit_world.imports import core

from quorate._execution import Execution, Served, core_settings
from quorate._layer import Layer
from quorate._link import Leash, Platform

from . import threads
from .scheduler import Awaited, Role, Wait, deadline_in, scheduler

# Seconds within which the core answers a request that waits for no signal, timer or child.
_ANSWER_TIME = 0.1
# Seconds by which a thread's clock may start after the thread itself.
_CLOCK_SLACK = 0.01


class Core:
    """The `Link`. To the scheduler, it is also a WASI resource that is ready when there is news."""

    # A resource without a handle counts as dropped.
    handle = True

    def __init__(self, served: Mapping[str, Served]) -> None:
        core.configure(json.dumps(core_settings(served, None)))
        self._layer = Layer(self, _Sandbox(), scheduler.handlers, partial(Execution, served))
        self._sent_at = -math.inf

    def send(self, messages: str, data: bytes) -> None:
        self._sent_at = time.monotonic()
        core.send(messages, data)

    def receive(self) -> tuple[str, bytes] | None:
        batch = core.receive()
        return (batch.messages, batch.data) if batch else None

    def subscribe(self) -> object:
        return core.subscribe()

    def pump(self) -> None:
        self._layer.flush()
        self._layer.write_log()

    def has_commands(self) -> bool:
        return self._layer.is_due

    def is_idle(self) -> bool:
        return not (self._layer.jobs or self._layer.is_due) and core.is_idle()

    def owes_answer(self) -> bool:
        jobs = self._layer.jobs.values()
        return any(isinstance(job, Execution) and job.awaits_core for job in jobs)

    def answers_soon(self) -> bool:
        return time.monotonic() < self._sent_at + _ANSWER_TIME and self.owes_answer()


class _Sandbox(Platform):
    # Every wait runs the scheduler, which takes the news.
    block_max = None

    def start_thread(self, target: Callable[[], object], leash: Leash | None = None) -> None:
        """A worker lets a thread run on that it has left behind. Here, it would hold up all others."""
        run = partial(_run_leashed, target, leash) if leash else target
        thread = threading.Thread(target=copy_context().run, args=(run,), daemon=True)
        if leash:
            threads.start(thread, Role.STEP, leash.is_left_behind)
        else:
            threads.start(thread, Role.HANDLER)

    def cancel_event(self) -> threading.Event:
        return _Cancelled()

    def redact(self, cause: str) -> str | None:
        redacted: str | None = core.redact(cause)
        return redacted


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
