"""Knows the locks that a handler holds outside steps, under which it may begin nothing.

A wait, a failure or a drain would release such a lock, while the replay keeps what was read under it.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from .context import current_try


@dataclass(eq=False, slots=True)
class _Hold:
    lock: str
    # The task that took the lock, unless a blocking client did.
    task: asyncio.Task[object] | None
    is_held: bool = True


# The locks that the caller has taken, or inherited with its context.
_inherited: ContextVar[tuple[_Hold, ...]] = ContextVar("quorate_locks", default=())
# The locks of the attempt that the caller is part of.
_attempt: ContextVar["Locks | None"] = ContextVar("quorate_attempt_locks", default=None)


class Locks:
    """Those of one attempt. Any thread may call the methods."""

    def __init__(self) -> None:
        self.holds: set[_Hold] = set()

    def enter(self) -> None:
        """Starts a handler. A lock around the whole worker outlasts its runs, and does not count."""
        _attempt.set(self)
        _inherited.set(())

    def over_caller(self) -> str | None:
        """The name of a lock under which the caller runs."""
        for hold in _inherited.get():
            if hold.is_held:
                return hold.lock

        if not self.holds:
            return None

        # A plain thread inherits nothing, and `wait_for` may take a lock in a task of its own.
        is_plain_thread = _attempt.get() is not self
        for hold in self.holds.copy():
            if is_plain_thread or (hold.task and hold.task.done()):
                return hold.lock
        return None


@contextmanager
def holding(lock: str, task: asyncio.Task[object] | None) -> Iterator[None]:
    """Wraps the block of a lock, in the context of its holder."""
    if current_try.get():
        yield
        return

    hold = _Hold(lock, task)
    attempt = _attempt.get()
    # The block may end in another context, so the variable is pruned here instead of being reset.
    _inherited.set((*(one for one in _inherited.get() if one.is_held), hold))
    if attempt:
        attempt.holds.add(hold)

    try:
        yield
    finally:
        hold.is_held = False
        if attempt:
            attempt.holds.discard(hold)


def on_lost() -> None:
    """Keeps the calling step, if there is one, from being tried again by itself."""
    if step := current_try.get():
        step.has_lost_lock = True
