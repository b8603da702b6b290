"""The replay engine's `Link` to a cluster's HTTP API."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TypeVar

from ._blobs import fetch_or_defer
from ._cancel_watch import CancelWatch
from ._client import AsyncClient
from ._errors import ConflictError, NotFoundError, QuorateError
from ._journal_writes import WriteQueue, seconds_for_events
from ._live_reports import LiveReports
from ._retry import persist, within_size_limit
from ._sessions import state_page
from ._values import shaped
from ._workflow.link import Json, NoSpace

T = TypeVar("T")


class HttpLink:
    """The `async` methods run on `loop`, and repeat their request until the answer is final."""

    def __init__(self, client: AsyncClient, loop: asyncio.AbstractEventLoop) -> None:
        self._client = client
        self._http = client._http
        self.writes = WriteQueue(self._http, loop)
        self.live = LiveReports(self._http)
        self.cancels = CancelWatch(loop, client._cancelling)

    async def read(self, task: str, after: int) -> Json:
        return await persist("read a journal", partial(self._client._journal_page, task, after))

    async def write(self, body: Json, size: int) -> Json:
        return await persist(
            "write to a journal", lambda: needing_space(self.writes.write(body, size))
        )

    async def holds_lease(self, task: str, token: int) -> bool:
        path, parse = f"/v1/tasks/{task}/renew", partial(shaped, term_ms=int)
        try:
            await persist(
                "renew a lease", partial(self._http.json, "POST", path, parse, {"token": token})
            )
        except (NotFoundError, ConflictError):
            return False
        return True

    async def publish(self, task: str, body: Json) -> Json:
        post = partial(self.live.publish, task, body, timeout=10, wait=seconds_for_events([body]))
        return await persist("publish events", lambda: within_size_limit(post()))

    async def read_state(self, task: str, query: Json) -> Json:
        read = partial(self._http.json, "GET", f"/v1/tasks/{task}/state", state_page, query=query)
        return await persist("read a session's state", read)

    async def put_blob(self, data: bytes) -> str:
        # With `pauses_max`, an outage is logged as soon as it is for a small value.
        put = partial(self._client._upload, data, retries_busy=False, pauses_max=self._http.timeout)
        return await persist("store a value", lambda: needing_space(within_size_limit(put())))

    async def get_blob(self, sha256: str) -> bytes:
        return await persist("fetch a value", partial(fetch_or_defer, self._client, sha256))

    def watch_cancel(self, task: str, on_cancelling: Callable[[], None]) -> None:
        self.cancels.add(task, on_cancelling)

    def unwatch_cancel(self, on_cancelling: Callable[[], None]) -> None:
        self.cancels.remove(on_cancelling)

    async def aclose(self) -> None:
        await self.cancels.aclose()
        await self.writes.aclose()


async def needing_space(request: Awaitable[T]) -> T:
    """Raises `NoSpace` for a 429 or a 507."""
    try:
        return await request
    except QuorateError as error:
        if error.kind in ("busy", "full"):
            raise NoSpace(str(error)) from None
        raise
