"""The requests of a worker's journals, with concurrent writes merged into one request."""

import asyncio
import contextvars
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from .. import _loops
from .._blobs import load_or_defer
from .._client import AsyncClient
from .._errors import ConflictError, NotFoundError, QuorateError, from_problem
from .._retry import persist, within_size_limit
from .._sessions import state_page
from .._values import shaped
from .._workflows import journal_page
from .cache import JournalCache

Json = dict[str, Any]

# With one more entry, a request stays below the 1 MiB to which proxies commonly limit a body.
REQUEST_BYTES = 768 << 10
# A quarter of the API's limit, because the answer to each write may hold a page of entries.
_WRITES_MAX = 256
# Seconds for which a request holds back the next, whose writes may be for a healthier shard.
_HOLD_BACK = 0.1
# A node gets a second longer for this many events, or a busy one would never answer in time.
_EVENTS_PER_SECOND = 2000
# Seconds for which no notes are sent to a cluster that has refused them.
_WITHOUT_NOTES = 60.0


@dataclass(frozen=True)
class _Write:
    body: Json
    size: int
    answer: asyncio.Future[Json]


class Link:
    """The `async` methods run on `loop`, and repeat their request until the answer is final."""

    def __init__(self, client: AsyncClient, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._client, self._http = client, client._http
        # Each running task has at most one write here.
        self._queue: deque[_Write] = deque()
        self._sender: asyncio.Task[None] | None = None
        self._requests: set[asyncio.Task[None]] = set()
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
        path = f"/v1/tasks/{task}/events"
        parse = partial(shaped, next=int, stored_outside_steps=int)
        post = partial(self._http.json, "POST", path, parse, body, timeout=10, wait=_wait([body]))
        return await persist("publish events", lambda: within_size_limit(post()))

    async def store(self, data: bytes) -> Json:
        return await persist("store a value", lambda: within_size_limit(self._client._store(data)))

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
        """`size` is about that of the encoded `body`."""

        def enqueue() -> asyncio.Future[Json]:
            write = _Write(body, size, self.loop.create_future())
            self._queue.append(write)
            if not self._sender:
                # A merged request belongs to no single task's trace.
                self._sender = self.loop.create_task(self._drain(), context=contextvars.Context())
            return write.answer

        return await persist("write to a journal", enqueue)

    async def aclose(self) -> None:
        if self._timer:
            self._timer.cancel()
        tasks = [*self._requests, *filter(None, [self._sender])]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _drain(self) -> None:
        while self._queue:
            batch = [self._queue.popleft()]
            size = batch[0].size
            while self._queue and len(batch) < _WRITES_MAX:
                if (size := size + self._queue[0].size) > REQUEST_BYTES:
                    break
                batch.append(self._queue.popleft())
            request = self.loop.create_task(self._send(batch))
            self._requests.add(request)
            request.add_done_callback(self._requests.discard)
            await asyncio.wait([request], timeout=_HOLD_BACK)
        self._sender = None

    async def _send(self, batch: list[_Write]) -> None:
        outcomes: list[Json | Exception]
        try:
            outcomes = await within_size_limit(self._post([write.body for write in batch]))
        except Exception as error:  # noqa: BLE001 - the writers raise it
            if len(batch) > 1 and not (isinstance(error, QuorateError) and error.transient):
                # One malformed write must not fail the others.
                await asyncio.gather(*(self._send([write]) for write in batch))
                return
            outcomes = [error] * len(batch)
        for write, outcome in zip(batch, outcomes, strict=True):
            if write.answer.cancelled():
                continue
            if isinstance(outcome, Exception):
                write.answer.set_exception(outcome)
            else:
                write.answer.set_result(outcome)

    async def _post(self, writes: list[Json]) -> list[Json | Exception]:
        post = partial(self._http.json, "POST", timeout=10, wait=_wait(writes))
        if len(writes) == 1:
            path = f"/v1/tasks/{writes[0]['task']}/journal"
            return [await post(path, _written, writes[0])]
        parse, body = partial(_outcomes, len(writes)), {"writes": writes}
        return await post("/v1/tasks:journal", parse, body)


def _wait(bodies: list[Json]) -> int:
    return sum(len(body.get("events", ())) for body in bodies) // _EVENTS_PER_SECOND


def _written(answer: Any) -> Json:
    return shaped(journal_page(answer), suspended=bool)


def _outcomes(count: int, answer: Any) -> list[Json | Exception]:
    if len(answer["results"]) != count:
        raise ValueError("each write has one outcome")
    return [
        from_problem(one["problem"]) if "problem" in one else _written(one["written"])
        for one in answer["results"]
    ]
