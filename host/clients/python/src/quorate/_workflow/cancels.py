"""Raises a graceful cancel in every branch of a handler, and knows which are compensating."""

import asyncio
import json
import sys
import weakref
from typing import Any

from .._errors import Cancelled, PermanentError
from .._link import Json
from .operations import Wait, part_of

# The coroutines in which a task waits for other tasks.
_JOINS = {"_wait", "wait_for", "TaskGroup.__aexit__", "TaskGroup._aexit"}


class OldCancelled(Cancelled, PermanentError):
    """Replays an interruption of release 0.1.0, which `except Exception` may have caught."""


class Cancellation:
    """All methods need the layer's lock."""

    has_interrupted = False
    # The news that has interrupted the first branch.
    _news: Json
    # The tasks that existed at the interruption, and those of them that it did not reach.
    _survivors: weakref.WeakSet[asyncio.Task[Any]] | None = None
    _missed: weakref.WeakSet[asyncio.Task[Any]] | None = None

    def interrupt(self, wait: Wait, news: Json, data: bytes) -> Cancelled:
        """Returns the error that ends a wait."""
        if not self.has_interrupted:
            self.has_interrupted = True
            self._news = news

        if wait.loop and self._missed is None:
            tasks = asyncio.all_tasks(wait.loop)
            self._survivors = weakref.WeakSet(tasks)
            self._missed = weakref.WeakSet(task for task in tasks if not _awaits_tasks(task))
        if self._missed and isinstance(wait.branch, asyncio.Task):
            self._missed.discard(wait.branch)

        error = self._error()
        error.events = json.loads(part_of(data, news.get("events")) or b"[]")
        return error

    def check_branch(self, branch: object) -> None:
        """Interrupts a task that was busy with something else, such as a semaphore, at the time."""
        if self._missed and isinstance(branch, asyncio.Task) and branch in self._missed:
            self._missed.discard(branch)
            if not _is_handling_cancel():
                raise self._error()

    def was_interrupted(self, branch: object) -> bool:
        return isinstance(branch, asyncio.Task) and branch in (self._survivors or ())

    def _error(self) -> Cancelled:
        error_class = OldCancelled if self._news.get("is_old") else Cancelled
        error = error_class(self._news["message"])
        error.in_doubt = list(self._news["in_doubt"])
        return error


def _awaits_tasks(task: asyncio.Task[Any]) -> bool:
    """Such a task learns of the cancel from the tasks that it waits for."""
    waiter = getattr(task, "_fut_waiter", None)
    if isinstance(waiter, asyncio.Task) or hasattr(waiter, "_children"):
        return True

    coroutine: Any = task.get_coro()
    while hasattr(getattr(coroutine, "cr_await", None), "cr_await"):
        coroutine = coroutine.cr_await
    return getattr(coroutine, "__qualname__", "") in _JOINS


def _is_handling_cancel() -> bool:
    error = sys.exception()
    is_group = isinstance(error, BaseExceptionGroup) and error.subgroup(Cancelled)
    return bool(is_group) or isinstance(error, Cancelled)
