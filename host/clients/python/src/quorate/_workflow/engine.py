"""What the attempts in one process share."""

import asyncio
import contextvars
from collections.abc import Callable

from .. import _loops
from .cache import JournalCache
from .link import Link

# Seconds between ticks. A step is noted at the first tick after its first second, and the cluster
# relies on that note within 1.5 seconds.
_TICK = 0.4


class Engine:
    """The journals use `link` on `loop`, which need not be the loop of the handlers."""

    def __init__(self, link: Link, loop: asyncio.AbstractEventLoop) -> None:
        self.link = link
        self.loop = loop
        self.cache = JournalCache()
        self._timer: asyncio.TimerHandle | None = None
        self._ticks: set[Callable[[], None]] = set()
        _loops.post(loop, self._tick)

    def add_tick(self, callback: Callable[[], None]) -> None:
        """Calls back on the loop at each tick. Any thread may call this, without waking the loop."""
        self._ticks.add(callback)

    def remove_tick(self, callback: Callable[[], None]) -> None:
        self._ticks.discard(callback)

    def close(self) -> None:
        if self._timer:
            self._timer.cancel()

    def _tick(self) -> None:
        self._timer = self.loop.call_later(_TICK, self._tick, context=contextvars.Context())
        for callback in self._ticks.copy():
            callback()
