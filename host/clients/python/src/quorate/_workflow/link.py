"""The requests of a worker's journals."""

import asyncio
import contextvars
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from .. import _loops
from .._blobs import load_or_defer
from .._client import AsyncClient
from .._errors import ConflictError, NotFoundError
from .._live_reports import LiveReports
from .._retry import persist, within_size_limit
from .._sessions import state_page
from .._values import shaped
from .cache import JournalCache
from .cancel_watch import CancelWatch
from .space import needing_space
from .writes import WriteQueue, seconds_for_events

Json = dict[str, Any]

# Seconds for which no notes are sent to a cluster that has refused them.
_WITHOUT_NOTES = 60.0


class Link:
    """The `async` methods run on `loop`, and repeat their request until the answer is final."""

    def __init__(self, client: AsyncClient, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._client, self._http = client, client._http
        self.writes = WriteQueue(self._http, loop)
        self.live = LiveReports(self._http)
        self.cache = JournalCache()
        self.cancels = CancelWatch(loop, client._cancelling)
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

    def _tick(self) -> None:
        self._timer = self.loop.call_later(1, self._tick, context=contextvars.Context())
        for callback in self._ticks.copy():
            callback()

    async def read(self, task: str, after: int) -> Json:
        return await persist("read a journal", partial(self._client._journal_page, task, after))

    async def read_state(self, task: str, query: Json) -> Json:
        read = partial(self._http.json, "GET", f"/v1/tasks/{task}/state", state_page, query=query)
        return await persist("read a session's state", read)

    async def publish(self, task: str, body: Json) -> Json:
        post = partial(self.live.publish, task, body, timeout=10, wait=seconds_for_events([body]))
        return await persist("publish events", lambda: within_size_limit(post()))

    async def store(self, data: bytes) -> Json:
        """May raise `NoSpace`."""
        store = partial(self._client._store, data, retries_busy=False)
        return await persist("store a value", lambda: needing_space(within_size_limit(store())))

    async def put_blob(self, data: bytes) -> str:
        """May raise `NoSpace`."""
        put = partial(self._client._upload, data, retries_busy=False)
        return await persist("store a value", lambda: needing_space(within_size_limit(put())))

    async def load(self, payload: Json) -> bytes:
        return await persist("fetch a value", partial(load_or_defer, self._client, payload))

    async def holds_lease(self, task: str, token: int) -> bool:
        path, parse = f"/v1/tasks/{task}/renew", partial(shaped, term_ms=int)
        try:
            await persist(
                "renew a lease", partial(self._http.json, "POST", path, parse, {"token": token})
            )
        except (NotFoundError, ConflictError):
            return False
        return True

    async def write(self, body: Json, size: int) -> Json:
        """`size` is about that of the encoded `body`. May raise `NoSpace`."""
        return await persist(
            "write to a journal", lambda: needing_space(self.writes.write(body, size))
        )

    async def aclose(self) -> None:
        if self._timer:
            self._timer.cancel()
        await self.cancels.aclose()
        await self.writes.aclose()
