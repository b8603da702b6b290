"""Notices when something outside the journal, such as a native timer, steers a handler.

A replay cannot repeat that. So the entry that the handler then begins gets a mark, and a later
attempt begins nothing new until the handler has asked for the marked entry again.
"""

import time

from .history import History
from .operations import Operation, Wait

# A timer may have started before the last result arrived, by at most this many seconds.
_EARLIER_MAX = 60.0


class NativeEvents:
    """All methods need the journal's lock."""

    def __init__(self) -> None:
        self._started = self._delivered_at = time.monotonic()
        # Whether the handler has not been quiet since it started or got a result.
        self.is_reacting = True
        self.follows_failure = False
        self.follows_interruption = False
        # Whether an entry of this attempt was new and got a mark.
        self.has_begun_work = False
        # The names that the handler has stopped waiting for, without having got a result.
        self._abandoned: list[str] | None = None
        self._marked: dict[Operation, tuple[float, list[str]]] = {}

    def on_delivered(self, *, is_failure: bool, is_interruption: bool = False) -> None:
        self._delivered_at = time.monotonic()
        self._abandoned = None
        self.is_reacting = True
        self.follows_failure = is_failure
        self.follows_interruption = is_interruption

    def on_quiet(self) -> None:
        self.is_reacting = self.follows_failure = self.follows_interruption = False

    def on_abandoned(self, wait: Wait) -> None:
        if not self.is_reacting:
            self._abandoned = [*(self._abandoned or []), *(one.name for one in wait.operations)]

    def on_asked(self, operation: Operation, *, is_beside_others: bool) -> None:
        # The order of threads is never guaranteed, and these two kinds have no entry to mark.
        if not operation.loop or operation.kind in ("patch", "dependency"):
            return
        if self._abandoned is None and (self.is_reacting or not is_beside_others):
            return

        now = time.monotonic()
        waited = min(now - self._started, now - self._delivered_at + _EARLIER_MAX)
        self._marked[operation] = waited, self._abandoned or []
        self._abandoned = None
        # One mark stands for all that the handler asks for until it is quiet again.
        self.is_reacting = True

    def on_looked_up(self, operation: Operation, history: History | None) -> None:
        """`history` is given if the journal lacks the entry."""
        if (facts := self._marked.pop(operation, None)) and history:
            operation.mark = history.mark(operation.name, *facts)
            self.has_begun_work = True
