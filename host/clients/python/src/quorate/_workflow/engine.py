"""What the attempts in one process share."""

import asyncio
import contextvars
import time
from collections.abc import Callable

from .. import _loops
from .._errors import QuorateError
from .cache import JournalCache
from .link import Json, Link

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

    async def write(self, body: Json, size: int, *, needs_notes: bool) -> Json:
        """Like `Link.write`. A cluster below feature level 26 gets the write without its notes."""
        plain = body | {
            "entries": [_plain(one) for one in body["entries"] if not _is_note(one["name"])]
        }
        if self._takes_notes or needs_notes:
            try:
                return await self.link.write(body, size)
            except QuorateError as error:
                if plain == body or not (error.kind == "invalid" or error.code == "needs-upgrade"):
                    raise
                if needs_notes:
                    detail = f"`job.patched` needs feature level 26: {error}"
                    raise QuorateError(detail, "unsupported", 501) from None

        written = await self.link.write(plain, size)
        if self._takes_notes:
            self._notes_refused_until = time.monotonic() + _WITHOUT_NOTES
        return written

    @property
    def _takes_notes(self) -> bool:
        return time.monotonic() >= self._notes_refused_until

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


def _is_note(name: str) -> bool:
    return name.startswith("$") and name != "$interrupted"


def _plain(entry: Json) -> Json:
    return {name: value for name, value in entry.items() if name not in ("began_after", "cause")}
