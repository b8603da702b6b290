"""Gives the library threads that end when it leaves them behind.

A worker lets such a thread run on. Here, it would keep every other thread from running.
"""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import copy_context
from typing import Any

from quorate import _loops
from quorate._workflow import causes, dual, steps
from quorate._workflow.operations import StepPlan

from . import node, threads
from .scheduler import Role, deadline_in, scheduler


def install() -> None:
    _loops.start_thread = start_thread
    steps._on_thread = _on_thread
    causes.redact = node.redact


def start_thread(
    target: Callable[[], object], is_aborted: Callable[[], bool] | None = None
) -> None:
    thread = threading.Thread(target=copy_context().run, args=(target,), daemon=True)
    if is_aborted:
        threads.start(thread, Role.STEP, is_aborted)
    else:
        threads.start(thread, Role.HANDLER)


async def _on_thread(
    function: Callable[[], object], plan: StepPlan, step: steps._Running
) -> object:
    """The timeout counts from the function's start, which other steps may delay."""
    ended: Future[tuple[Any, BaseException | None]] = _loops.promise()

    def time_out() -> None:
        if not ended.done():
            ended.set_result((None, steps._timed_out(plan)))

    def target() -> None:
        if step.is_cancelled:
            return ended.set_result((None, asyncio.CancelledError()))

        deadline = deadline_in(plan.timeout)
        timer = None if plan.timeout is None else scheduler.network.call_at(deadline, time_out)
        outcome: tuple[Any, BaseException | None]
        try:
            outcome = function(), None
        except BaseException as error:  # noqa: BLE001 - the caller raises it
            outcome = None, error

        if timer:
            timer.cancel()
        # No timer fires while a function only computes.
        if scheduler.network.time() > deadline:
            time_out()
        elif not ended.done():
            ended.set_result(outcome)

    start_thread(target, lambda: step.is_aborted or ended.done())
    value, error = await dual.result(ended)
    if error is not None:
        raise error
    return value
