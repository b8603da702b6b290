"""Tells when a handler has gone as far as it can without a further result."""

import asyncio
import contextvars
import weakref
from collections.abc import Callable
from typing import Any

# A result takes up to three iterations of the loop to pass each `gather` or task group. After this
# many, a handler counts as quiet even if it is spinning, or if the loop hides its ready queue.
_ITERATIONS_MAX = 48

# The workflow that the current task is a branch of. A step's function belongs to none.
owner: contextvars.ContextVar[object] = contextvars.ContextVar("quorate_workflow", default=None)

# For each loop, the workflows that wait to be quiet, with their iterations and callbacks.
_waiting: weakref.WeakKeyDictionary[
    asyncio.AbstractEventLoop, dict[object, tuple[int, Callable[[], None]]]
] = weakref.WeakKeyDictionary()


def when_quiet(workflow: object, callback: Callable[[], None]) -> None:
    """Calls back once no branch of the workflow is ready to run on the running loop."""
    loop = asyncio.get_running_loop()
    waiting = _waiting.get(loop)
    if waiting is None:
        waiting = _waiting[loop] = {}
        loop.call_soon(_check, loop, context=contextvars.Context())
    waiting[workflow] = 0, callback


def _check(loop: asyncio.AbstractEventLoop) -> None:
    waiting = _waiting[loop]
    busy = _ready_workflows(loop)
    for workflow, (iterations, callback) in list(waiting.items()):
        if iterations < _ITERATIONS_MAX and (busy is None or workflow in busy):
            waiting[workflow] = iterations + 1, callback
        else:
            del waiting[workflow]
            _call(loop, callback)

    if waiting:
        loop.call_soon(_check, loop)
    else:
        del _waiting[loop]


def _call(loop: asyncio.AbstractEventLoop, callback: Callable[[], None]) -> None:
    try:
        callback()
    except Exception as error:  # noqa: BLE001 - the loop's other workflows must go on
        loop.call_exception_handler({"message": "a workflow cannot go on", "exception": error})


def _ready_workflows(loop: Any) -> set[object] | None:
    """asyncio has no public way to tell. Without this one, only the count of iterations is left."""
    try:
        return {handle._context.get(owner) for handle in tuple(loop._ready)}
    except AttributeError:
        return None
