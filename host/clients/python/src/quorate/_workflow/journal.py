"""One attempt's copy of its task's journal, and the entries that it has yet to write."""

import asyncio
import json
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any, NoReturn, TypeVar

from .. import _loops
from .._blobs import BlobUnavailable
from .._errors import ConflictError, NotFoundError, PermanentError, QuorateError
from .._values import from_inline
from . import dual
from .link import REQUEST_BYTES, Json, Link

T = TypeVar("T")

# The API's limit on the entries of a write.
_WRITE_ENTRIES_MAX = 1024
# The blobs that one join fetches at a time.
_FETCHES_MAX = 8


class AttemptEnded(asyncio.CancelledError):
    """Unwinds a handler whose task has suspended, is being deferred, or has lost its lease."""


@dataclass(frozen=True)
class Addition:
    """A part of a write. `kind` is an entry's kind, or `handled`.

    `data` is a step's value or a child's input, which may have to become a blob first.
    """

    name: str
    kind: str
    fields: Json
    data: bytes | None = None


class Journal:
    """`lock` guards the state, also that of the waits. `flush` and `read` run on the link's loop.

    `release` tells the worker that the lease has ended. The worker then cancels the handler, and
    calls `close`. A refused request fails the rest of the attempt, because later entries may depend
    on those that were refused.
    """

    def __init__(
        self, task: str, token: int, link: Callable[[], Link], release: Callable[[], None]
    ) -> None:
        self.lock = threading.RLock()
        self.task, self._token, self._link, self._release = task, token, link, release
        self.is_loaded = False
        # Gets the entries that have just settled, under the lock.
        self.on_settled: Callable[[list[Json]], None] = lambda _: None
        # Resolves once `check` raises.
        self.stopped: Future[None] = _loops.promise()
        self._error: Exception | None = None
        self._entries: dict[str, Json] = {}
        self._seq = 0
        self._buffer: deque[Addition] = deque()
        # Counts of additions: all, those committed, and those that must precede the next step.
        self._added = self._committed = self._barrier = 0
        # One request at a time, so that the copy never has a gap below `_seq`.
        self._turn = asyncio.Lock()
        self._requests: dict[Future[Any], asyncio.Task[None] | None] = {}

    def check(self) -> None:
        if error := self._error:
            message = f"cannot use the journal: {error}"
            # The next attempt may get past a fault of the cluster, such as a full shard.
            if isinstance(error, QuorateError) and (error.status or 0) >= 500:
                fault = QuorateError(message, error.kind, error.status)
                fault.code = error.code
                raise fault from error
            raise PermanentError(message) from error
        if self.stopped.done():
            raise AttemptEnded

    def release(self) -> None:
        _loops.post(self._link().loop, self._release)

    def close(self) -> None:
        self._stop(None)

    def entry(self, name: str, kind: str) -> Json | None:
        entry = self._entries.get(name)
        if entry and entry["kind"] != kind:
            raise PermanentError(
                f"{name!r} is a {entry['kind']} in the journal, not a {kind}; use another name"
            )
        return entry

    def add(self, addition: Addition, *, precedes_steps: bool = True) -> None:
        with self.lock:
            self._buffer.append(addition)
            self._added += 1
            if precedes_steps:
                self._barrier = self._added

    @property
    def holds_up_steps(self) -> bool:
        """Whether an addition has to be committed before a step may start."""
        return self._committed < self._barrier

    def start(self, request: Callable[[], Awaitable[T]]) -> Future[T | None]:
        """Runs a request on the link's loop. Its result is `None` if the journal stops first."""
        done: Future[T | None] = _loops.promise()

        async def run() -> None:
            try:
                value = await request()
            except Exception as error:  # noqa: BLE001 - `check` raises it
                return self._stop(error)
            with self.lock:
                if done in self._requests:
                    del self._requests[done]
                    done.set_result(value)

        def begin() -> None:
            with self.lock:
                if done in self._requests:
                    self._requests[done] = asyncio.create_task(run())

        with self.lock:
            if self.stopped.done():
                done.set_result(None)
            else:
                self._requests[done] = None
                _loops.post(self._link().loop, begin)
        return done

    async def request(self, request: Callable[[], Awaitable[T]]) -> T | None:
        """Like `start`, for the handler, which waits for the result."""
        value = await dual.result(self.start(request))
        self.check()
        return value

    async def values(self, entries: list[Json]) -> list[bytes]:
        """Returns the values of settled entries, and fetches those in blobs.

        `BlobUnavailable` leaves the journal usable, so that running steps are still recorded.
        """
        payloads = [entry.get("value", {"text": ""}) for entry in entries]
        blobs = {payload["blob"]: payload for payload in payloads if "blob" in payload}
        fetched: dict[str, bytes] = {}
        outages: list[BlobUnavailable] = []

        async def fetch() -> None:
            while blobs and not (outages or self.stopped.done()):
                digest, payload = blobs.popitem()
                try:
                    fetched[digest] = await self._link().load(payload)
                except BlobUnavailable as outage:
                    outages.append(outage)

        if blobs:
            await self.request(lambda: asyncio.gather(*(fetch() for _ in range(_FETCHES_MAX))))
        if outages:
            raise outages[0]
        return [fetched[one["blob"]] if "blob" in one else from_inline(one) for one in payloads]

    async def read(self, *, again: bool = False) -> None:
        async with self._turn:
            if again or not self.is_loaded:
                await self._merge({"entries": [], "more": True})

    async def flush(self, suspend: Callable[[], Json | None] = lambda: None) -> None:
        """Commits what was added before. `suspend` may give a wait for the last write."""
        wanted = self._added
        async with self._turn:
            while not self.stopped.done():
                count, body, size = await self._next_write(wanted)
                is_last = self._committed + count >= wanted
                # A wait may be as large as a write, so it does not go with a large one.
                is_last &= size < REQUEST_BYTES // 4
                if is_last and (wait := suspend()):
                    body["suspend"] = wait
                    size += len(json.dumps(wait))
                if size:
                    await self._write(body, size)
                self._committed += count
                if is_last:
                    return

    async def _next_write(self, wanted: int) -> tuple[int, Json, int]:
        """Takes additions from the buffer. Returns their number, the write and its size."""
        body: Json = {"entries": [], "handled": []}
        count = size = 0
        while self._committed < wanted and self._buffer:
            if count == _WRITE_ENTRIES_MAX or size >= REQUEST_BYTES:
                break
            addition = self._buffer.popleft()
            count += 1
            stored = self._entries.get(addition.name)
            if addition.kind == "handled":
                body["handled"].append(addition.name)
                size += len(json.dumps(addition.name))
            elif not (stored and stored["kind"] == addition.kind):
                body["entries"].append(await self._encode(addition))
                size += len(json.dumps(body["entries"][-1]))
        return count, body, size

    async def _encode(self, addition: Addition) -> Json:
        entry = {"name": addition.name, **addition.fields}
        if addition.data is not None:
            try:
                payload = await self._link().store(addition.data)
            except QuorateError as error:
                error.args = (f"the {addition.kind} {addition.name!r}: {error}",)
                raise
            if addition.kind == "child":
                entry["child"] = {"input": payload, **entry["child"]}
            else:
                entry["value"] = payload
        return entry

    async def _write(self, body: Json, size: int) -> None:
        body |= {"task": self.task, "token": self._token, "after": self._seq}
        try:
            written = await self._link().write(body, size)
        except (ConflictError, NotFoundError):
            # A name of another kind is a conflict too.
            if await self._link().holds_lease(self.task, self._token):
                raise
            await self._end_lease()
        if written["suspended"]:
            await self._end_lease()
        await self._merge(written)

    async def _end_lease(self) -> NoReturn:
        """Keeps the turn until `close` cancels it, so nothing resumes before the cancellation."""
        self._release()
        while True:
            await asyncio.Event().wait()

    async def _merge(self, page: Json) -> None:
        """Reads the remaining pages first, so that the handler never sees a part of the changes."""
        entries = list(page["entries"])
        while page["more"]:
            page = await self._link().read(self.task, entries[-1]["seq"] if entries else self._seq)
            entries += page["entries"]
        with self.lock:
            self._entries.update((entry["name"], entry) for entry in entries)
            self._seq = entries[-1]["seq"] if entries else self._seq
            self.is_loaded = True
            self.on_settled([entry for entry in entries if "settled" in entry])

    def _stop(self, error: Exception | None) -> None:
        with self.lock:
            if self.stopped.done():
                return
            self._error = error
            self.stopped.set_result(None)
            for done, task in self._requests.items():
                done.set_result(None)
                if task:
                    _loops.post(task.get_loop(), task.cancel)
            self._requests.clear()
