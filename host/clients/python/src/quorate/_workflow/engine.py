"""What the attempts in one process share."""

import asyncio
import contextvars
import time
from collections.abc import Callable

from .. import _loops
from .cache import JournalCache
from .link import Link

# Seconds for which no notes are sent to a cluster that has refused them.
_WITHOUT_NOTES = 60.0


class Engine:
    """The journals use `link` on `loop`, which need not be the loop of the handlers."""

    def __init__(self, link: Link, loop: asyncio.AbstractEventLoop) -> None:
        self.link = link
        self.loop = loop
        self.cache = JournalCache()
        self._notes_refused_until = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self._ticks: set[Callable[[], None]] = set()
        _loops.post(loop, self._tick)

    @property
    def takes_notes(self) -> bool:
        """False for a cluster below feature level 26."""
        return time.monotonic() >= self._notes_refused_until

    def on_notes_refused(self) -> None:
        self._notes_refused_until = time.monotonic() + _WITHOUT_NOTES

    def add_tick(self, callback: Callable[[], None]) -> None:
        """Calls back on the loop once a second. Any thread may call this, without waking the loop."""
        self._ticks.add(callback)

    def remove_tick(self, callback: Callable[[], None]) -> None:
        self._ticks.discard(callback)

    def close(self) -> None:
        if self._timer:
            self._timer.cancel()

    def _tick(self) -> None:
        self._timer = self.loop.call_later(1, self._tick, context=contextvars.Context())
        for callback in self._ticks.copy():
            callback()
