"""Tells when a step's failure sits in an asyncio task at which the handler has not looked yet.

Such a failure cannot have steered the handler, so it need not be recorded when the handler goes on.
asyncio has no public way to tell. Without its private fields, every failure counts as observed.
"""

import asyncio
import dis
import os
import traceback
from collections.abc import Callable
from functools import partial
from typing import Any

_DIRECTORY = os.path.dirname(__file__) + os.sep
# Each `except`, `finally` and `with` has this instruction.
_HANDLES_ERROR = dis.opmap.get("PUSH_EXC_INFO")


class TaskWatch:
    """Create one while `task` runs, and before a failure is raised in it."""

    def __init__(self, task: asyncio.Task[Any]) -> None:
        self._task = task
        self._is_done = partial(type(task).done, task)
        self._is_observed = is_attended(task)

        # `asyncio.wait` and polling see that a task has ended without retrieving its exception.
        if not self._is_observed:
            for method in ("done", "add_done_callback"):
                setattr(task, method, self._observing(getattr(task, method)))

    def _observing(self, method: Callable[..., object]) -> Callable[..., object]:
        def observe(*args: object, **options: object) -> object:
            self._is_observed = True
            return method(*args, **options)

        return observe

    @property
    def is_forgotten(self) -> bool:
        """Whether the handler has neither waited for the task, nor polled or cancelled it."""
        return not (self._is_observed or self._task.cancelling())

    def hides(self, error: BaseException) -> bool:
        """Whether `error` has ended the task, and none of the handler's code has seen that."""
        is_unretrieved = getattr(self._task, "_log_traceback", False)
        if self._is_observed or not (self._is_done() and is_unretrieved):
            return False
        return getattr(self._task, "_exception", None) is error and not _ran_handler_code(error)


def is_attended(task: asyncio.Task[Any]) -> bool:
    """Whether anything waits for the task, as `gather` or a task group does."""
    return bool(getattr(task, "_callbacks", True))


def _ran_handler_code(error: BaseException) -> bool:
    """Unwinding may have had an effect on other branches, such as the release of a semaphore."""
    frames = traceback.walk_tb(error.__traceback__)
    codes = (frame.f_code for frame, _ in frames)
    own = [code for code in codes if not code.co_filename.startswith(_DIRECTORY)]
    return _HANDLES_ERROR is None or any(_HANDLES_ERROR in code.co_code[::2] for code in own)
