"""Tells when a handler has gone as far as it can without a further result."""

import contextvars
from typing import Any, Protocol

# A result takes up to three iterations of the loop to pass each `gather` or task group. After this
# many, a handler counts as quiet even if it is spinning, or if the loop hides its ready queue.
_ITERATIONS_MAX = 48


class Workflow(Protocol):
    def on_quiet(self) -> None: ...


# The workflows of one loop that wait to be quiet, each with its iterations so far.
Waiting = dict[Workflow, int]

# The workflow that the current task is a branch of. A step's function belongs to none.
owner: contextvars.ContextVar[object] = contextvars.ContextVar("quorate_workflow", default=None)


def check(loop: Any, waiting: Waiting) -> None:
    """Tells and removes the workflows of which no branch is ready to run. Call it once an iteration."""
    busy = _ready_workflows(loop)
    for workflow, iterations in list(waiting.items()):
        if iterations < _ITERATIONS_MAX and (busy is None or workflow in busy):
            waiting[workflow] = iterations + 1
        else:
            del waiting[workflow]
            workflow.on_quiet()


def _ready_workflows(loop: Any) -> set[object] | None:
    """asyncio has no public way to tell. Without this one, only the count of iterations is left."""
    try:
        return {handle._context.get(owner) for handle in tuple(loop._ready)}
    except AttributeError:
        return None
