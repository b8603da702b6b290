"""Blocks a thread until one of some connections is ready."""

from collections.abc import Sequence
from typing import Any

from ..scheduler import scheduler
from ..waits import Awaited, Unwound, Wait
from .connection import Connection


class _Watch:
    def __init__(self, owner: "_Watches", pollable: Any) -> None:
        self.pollable = pollable
        self._owner = owner

    def end(self, _is_ready: bool) -> None:
        self._owner.watches.clear()
        self._owner.has_ready = True


class _Watches:
    """The poller treats these like the watches of an event loop."""

    def __init__(self, pollables: Sequence[Any]) -> None:
        self.watches: set[Any] = {_Watch(self, pollable) for pollable in pollables}
        self.has_ready = False


def await_any(connections: Sequence[Connection], pollables: list[Any], deadline: float) -> bool:
    """Returns whether one of the connections' pollables was ready before the deadline."""
    if scheduler.await_briefly(pollables, deadline):
        return True

    watches = _Watches(pollables)
    wait = Wait(Awaited.RESPONSE, lambda: watches.has_ready, deadline, loop=watches)
    try:
        return scheduler.await_connection(wait)
    except Unwound:
        # A real thread would go on to read its answer. Drivers do not expect this exception.
        for connection in connections:
            connection.abandon()
        raise
    finally:
        watches.watches.clear()
