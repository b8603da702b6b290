"""One attempt's copy of its task's journal, and the entries that it has yet to write."""

import asyncio
import json
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, NoReturn, Protocol, TypeVar

from .. import _handover, _loops
from .._effects import Changes, Effects
from .._errors import ConflictError, NotFoundError, PermanentError, QuorateError
from .._retry_later import RetryLater
from .._values import INLINE_BYTES_MAX, from_inline, to_inline
from . import dual
from .engine import Engine
from .events import Emitted, EventLog
from .gate import Gate, OpenGate
from .link import REQUEST_BYTES, Json, NoSpace
from .space import SpaceWait

T = TypeVar("T")

CANCEL = "$cancel"
_INTERRUPTED = "$interrupted"
_REWOUND = "$rewound"
# The prefixes of the notes of a step that has begun, and has no result.
RUNNING = "$running/"
TRIED = "$tried/"

# The API's limit on the entries of a write, and how many of them its events' notes may take.
_WRITE_ENTRIES_MAX = 1024
_EVENT_NOTES_MAX = 32
# A longer journal gets no notes of events, so that they cannot use up the API's 50,000 notes.
_NOTED_ENTRIES_MAX = 40_000
# Seconds for which the notes and events of a failed attempt may delay the report of its failure.
_LAST_WRITE_WAIT = 10.0
# The blobs that one join fetches at a time.
_FETCHES_MAX = 8
# The fields of a step's result, and the most bytes of its JSON apart from the name and the value.
_RESULT_FIELDS = {"name", "took_ms", "value"}
_RESULT_FRAME_BYTES = 64


class AttemptEnded(asyncio.CancelledError):
    """Unwinds a handler whose task has suspended, is being deferred, or has lost its lease."""


@dataclass(slots=True)
class Addition:
    """A part of a write. `kind` is an entry's kind, or `handled`.

    `data` is a step's value, a child's input or a message, which may have to become a blob first.
    """

    name: str
    kind: str
    fields: Json
    data: bytes | None = None
    # The journal's `seq` when the step began, or when the addition was made.
    began_after: int | None = None
    # The number of events that the attempt had emitted when the addition was made.
    events_before: int = 0
    # A step's events, which must be in the same write.
    events: list[Emitted] = field(default_factory=list)


@dataclass(slots=True)
class _Write:
    body: Json
    # The number of additions that it takes from the buffer.
    count: int = 0
    size: int = 0
    events: list[Emitted] = field(default_factory=list)

    def add_events(self, events: list[Emitted], note_bytes: int = 0) -> None:
        for event in events:
            event.is_storing = True
            self.events.append(event)
            self.body.setdefault("events", []).append(event.encode())
            self.size += event.size + note_bytes


@dataclass(eq=False, slots=True)
class _Request:
    send: Callable[[], Awaitable[Any]]
    on_done: Callable[[Any], None]
    task: asyncio.Task[None] | None = None


def is_early_signal(entry: Json) -> bool:
    """A wait creates its entry first, and the signal settles it later."""
    return entry["kind"] == "signal" and "value" in entry and entry["settled"] == entry["created"]


def is_own(entry: Json) -> bool:
    """Whether this is a step, child or wait that the handler has begun."""
    is_foreign = entry["kind"] == "dependency" or is_early_signal(entry)
    return not (is_foreign or entry["name"].startswith("$"))


class Observer(Protocol):
    """The scheduler, as its journal sees it. Each method is called under the journal's lock."""

    def on_merged(self, entries: list[Json]) -> None:
        """Gets the entries that have just changed."""

    def on_deferred(self) -> None: ...

    def on_stopped(self) -> None: ...

    def is_between_steps(self) -> bool: ...

    def has_executing_step(self) -> bool: ...


class Journal:
    """`lock` guards the state, also that of the waits. `flush` and `read` run on the engine's loop.

    `release` tells the worker that the lease has ended. The worker then cancels the handler, and
    calls `close`. A refused request fails the rest of the attempt, because later entries may depend
    on those that were refused. `flush_reports` sends the progress and output that are pending.
    `entries` replace the first read. `engine` is first called when the attempt needs it.

    A lasting lack of space sets `deferral`. From then on, children and messages are left to the
    next attempt, which keeps their order, and only the outcomes of steps have to be written. That
    never happens while a step executes, because the step may be waiting for one of them.
    """

    def __init__(
        self,
        task: str,
        token: int,
        engine: Callable[[], Engine],
        release: Callable[[], None],
        flush_reports: Callable[[], Awaitable[None]] | None = None,
        entries: list[Json] | None = None,
        deferrals: int = 0,
    ) -> None:
        self.lock = threading.RLock()
        self.task = task
        self._token = token
        self._engine = engine
        self._release = release
        self._flush_reports = flush_reports
        self.events = EventLog()
        self.is_loaded = False
        self._observer: Observer | None = None
        self.deferral: RetryLater | None = None
        self.gate: Gate = OpenGate()
        self._is_result_waiting = False
        # Whether a request has found no space since the last commit.
        self._lacks_space = False
        self._deferrals = deferrals
        self._skips_writes = False
        self._waits_for_space = True
        # Whether `check` raises.
        self.is_stopped = False
        self._stopped: Future[None] | None = None
        self._error: Exception | None = None
        self.entries: dict[str, Json] = {}
        self.seq = 0
        self._buffer: deque[Addition] = deque()
        # Counts of additions: all, those committed, and those that must precede the next step.
        self._added = self._committed = self._barrier = 0
        # The count up to the latest outcome of a step, and that step's name.
        self._last_outcome = 0
        self._last_step = ""
        # One request at a time, so that the copy never has a gap below `seq`.
        self._request_lock = asyncio.Lock()
        self._tick: Callable[[], None] | None = None
        self._is_watching_cancel = False
        self._cancel_read: Future[None] | None = None
        self._requests: dict[_Request, None] = {}

        if entries is not None:
            self._merge(entries)

    def observe(self, observer: Observer) -> None:
        """Needs the lock."""
        if self.is_stopped:
            observer.on_stopped()
        else:
            self._observer = observer

    def stopped(self) -> Future[None]:
        """Resolves once `check` raises."""
        with self.lock:
            if not self._stopped:
                self._stopped = _loops.promise()
                if self.is_stopped:
                    self._stopped.set_result(None)
            return self._stopped

    def check(self) -> None:
        if error := self._error:
            message = f"cannot use the journal: {error}"
            # The next attempt may get past a fault of the cluster, such as a full shard.
            if isinstance(error, QuorateError) and (error.status or 0) >= 500:
                fault = QuorateError(message, error.kind, error.status)
                fault.code = error.code
                raise fault from error
            raise PermanentError(message) from error
        if self.is_stopped:
            raise AttemptEnded

    def lost_result(self) -> PermanentError | None:
        """The error that ends the attempt, if a refused write has cost the outcome of a step."""
        if not (self._error and self._committed < self._last_outcome):
            return None
        reason = f"the result of the step {self._last_step!r} cannot be stored: {self._error}"
        return PermanentError._after_effect(reason, self.task)

    def release(self) -> None:
        _loops.post(self._engine().loop, self._release)

    def close(self) -> None:
        self._stop(None)

    def entry(self, name: str, kind: str) -> Json | None:
        entry = self.entries.get(name)
        if entry and entry["kind"] != kind:
            # The cluster sets such a signal aside, so that no outside sender can break a run.
            if is_early_signal(entry):
                return None
            raise PermanentError(
                f"{name!r} is a {entry['kind']} in the journal, not a {kind}; use another name"
            )
        return entry

    def add(self, addition: Addition, *, precedes_steps: bool = True) -> None:
        with self.lock:
            if addition.kind == "child":
                addition = replace(addition, began_after=self.seq)
            elif addition.kind == "signal":
                # A reader may answer an event with the signal, which a session takes only if awaited.
                self.events.hold_for_write()
            if self.events.count:
                addition = replace(addition, events_before=self.events.count)
            self._buffer.append(addition)
            self._added += 1
            if precedes_steps:
                self._barrier = self._added
            if "took_ms" in addition.fields and not addition.name.startswith("$"):
                self._last_outcome = self._added
                self._last_step = addition.name
                self._report_waiting_result()

    @property
    def has_work(self) -> bool:
        with self.lock:
            return any(
                entry["kind"] in ("step", "child") and not name.startswith("$")
                for name, entry in self.entries.items()
            )

    @property
    def has_begun(self) -> bool:
        """Whether any attempt has begun a step, child or wait, as far as the entries show."""
        with self.lock:
            return any(
                is_own(entry) or name.startswith((RUNNING, TRIED))
                for name, entry in self.entries.items()
            )

    @property
    def has_unwritten(self) -> bool:
        return bool(self._buffer) or self.events.awaits_write(self.events.count)

    @property
    def awaits_interruption(self) -> bool:
        return CANCEL in self.entries and _INTERRUPTED not in self.entries

    @property
    def holds_up_steps(self) -> bool:
        """Whether an addition has to be committed before a step may start."""
        return self._committed < self._barrier

    def each_tick(self, callback: Callable[[], bool]) -> None:
        """Calls back under the lock, until the callback returns false or the journal stops."""

        def tick() -> None:
            with self.lock:
                if not callback():
                    self._end_ticks()

        if not (self._tick or self.is_stopped):
            self._tick = tick
            self._engine().add_tick(tick)

    def _end_ticks(self) -> None:
        if tick := self._tick:
            self._tick = None
            self._engine().remove_tick(tick)

    def watch_cancel(self, is_wanted: bool) -> None:
        """While this is wanted, a graceful cancel is merged within a moment. Needs the lock."""
        if is_wanted == self._is_watching_cancel or (is_wanted and self.is_stopped):
            return

        self._is_watching_cancel = is_wanted
        if is_wanted:
            self._engine().link.watch_cancel(self.task, self._read_cancel)
        else:
            self._engine().link.unwatch_cancel(self._read_cancel)

    def _read_cancel(self) -> None:
        with self.lock:
            if not self._cancel_read or self._cancel_read.done():
                self._cancel_read = self.start(lambda: self.read(again=True))

    def start(
        self, request: Callable[[], Awaitable[T]], *, is_awaited: bool = False
    ) -> Future[T | None]:
        """Runs a request on the engine's loop. Its result is `None` if the journal stops first."""
        done: Future[T | None] = _loops.promise()
        self.submit(request, done.set_result, is_awaited=is_awaited)
        return done

    def submit(
        self,
        send: Callable[[], Awaitable[T]],
        on_done: Callable[[T | None], None],
        *,
        is_awaited: bool,
    ) -> None:
        """Like `start`, but passes the result to `on_done`, under the lock."""
        with self.lock:
            if self.is_stopped:
                return on_done(None)

            request = _Request(send, on_done)
            self._requests[request] = None
            post = _handover.post if is_awaited else _loops.post
            post(self._engine().loop, partial(self._begin, request))

    def _begin(self, request: _Request) -> None:
        with self.lock:
            if request in self._requests:
                request.task = asyncio.create_task(self._run(request))

    async def _run(self, request: _Request) -> None:
        try:
            value = await request.send()
        except Exception as error:  # noqa: BLE001 - `check` raises it
            return self._stop(error)

        with self.lock:
            if request in self._requests:
                del self._requests[request]
                request.on_done(value)

    async def request(self, request: Callable[[], Awaitable[T]]) -> T | None:
        """Like `start`, for the handler, which waits for the result."""
        value = await dual.result(self.start(request, is_awaited=True))
        self.check()
        return value

    async def commit(self) -> None:
        """For a handler that has ended. Also waits for the answer to a suspension in flight."""
        if self.holds_up_steps or self._request_lock.locked():
            await self.request(self.flush)
        self.check()

    async def values(self, payloads: list[Json]) -> list[bytes]:
        """Returns the bytes of payloads, and fetches those in blobs. May raise `BlobUnavailable`."""
        blobs = list({payload["blob"]: None for payload in payloads if "blob" in payload})
        fetched: dict[str, bytes] = {}

        async def fetch() -> None:
            try:
                while blobs:
                    digest = blobs.pop()
                    fetched[digest] = await self._engine().link.get_blob(digest)
            finally:
                blobs.clear()

        await asyncio.gather(*(fetch() for _ in range(_FETCHES_MAX)))
        return [fetched[one["blob"]] if "blob" in one else from_inline(one) for one in payloads]

    async def flush_reports(self) -> None:
        if self._flush_reports:
            await self._flush_reports()

    async def read_state(self, **query: str | int | None) -> Json:
        read = self._engine().link.read_state(self.task, {"token": self._token, **query})
        return await self._under_lease(read)

    async def publish(self, body: Json) -> int:
        """Returns the first `seq` of an event that the leader lacks."""
        published = await self._engine().link.publish(self.task, {"token": self._token, **body})
        with self.lock:
            self.events.on_stored_count(published["stored_outside_steps"])
        return int(published["next"])

    async def number_events(self) -> None:
        """Finds out which of a replay's events are stored, if any event waits for that."""
        if await self._count_stored_events():
            await self.read()

    async def _count_stored_events(self) -> bool:
        """Returns whether the events also wait for the journal."""
        with self.lock:
            if not self.events.needs_stored_count:
                return False
            is_counted = self.events.needs_journal

        if not is_counted:
            await self._under_lease(self.publish({}))
        with self.lock:
            return self.events.needs_journal

    async def read(self, *, again: bool = False) -> None:
        async with self._request_lock:
            if not self.is_loaded:
                self._merge(await self._load())
            elif again:
                self._merge(await self._changes(self.seq))

    async def _load(self) -> list[Json]:
        """Reads the whole journal, or only the changes since this worker last had the task."""
        if not (cached := self._engine().cache.take(self.task)):
            return await self._changes(0)

        start = cached.anchor["seq"]
        changes = await self._changes(start - 1)
        changed = {entry["name"] for entry in changes}
        # A restored backup may have an earlier journal, or another task with this id.
        if changes[:1] != [cached.anchor] or _REWOUND in changed:
            return await self._changes(0)

        # A retry removes a child that failed meanwhile and cannot be retried, and leaves no trace.
        kept = [entry for name, entry in cached.entries.items() if name not in changed]
        children = (one["seq"] for one in kept if one["kind"] == "child" and "settled" not in one)
        if (first_child := min(children, default=start)) < start:
            start = first_child
            changes = await self._changes(start - 1)
        return [entry for entry in kept if entry["seq"] < start] + changes

    async def flush(self, suspend: Callable[[], Json | None] | None = None) -> None:
        """Commits what was added before. `suspend` may give a wait for the last write."""
        with self.lock:
            self.events.decide()
        await self._flush(suspend)

    async def save(self, name: str, changes: Changes, extends: Json | None) -> QuorateError | None:
        """Commits what was added before, and then changes of the state. Returns their refusal.

        They get a write of their own, because a refusal must not cost the result of a step.
        """
        # A replay may repeat a save before it has emitted all stored events of that place.
        await self._flush(None)
        if not changes:
            return None

        try:
            fields = await self._encode_state_when_space(changes)
            async with self._request_lock:
                if fields is not None:
                    entry = {"name": name, **fields, **({"extends": extends} if extends else {})}
                    body = {"entries": [entry], "after": self.seq}
                    changed = await self._write_when_space(_Write(body, size=len(json.dumps(body))))
                    self._set_lacks_space(False)
                    self._merge(changed or [])
        except QuorateError as error:
            if error.status not in (400, 413):
                raise
            return error
        return None

    async def try_last_write(self) -> None:
        """Tries to store the notes and events of a failed attempt. They must not hide its failure."""
        self._waits_for_space = False
        with suppress(QuorateError, NoSpace, TimeoutError):
            async with asyncio.timeout(_LAST_WRITE_WAIT):
                await self.flush()

    async def _flush(self, suspend: Callable[[], Json | None] | None) -> None:
        wanted = self._added
        emitted = self.events.count
        async with self._request_lock:
            while not self.is_stopped:
                write = _Write({"entries": [], "handled": [], "after": self.seq})
                has_all_events = await self._fill(write, wanted, emitted)
                self._note_events(write)
                is_last = has_all_events and self._committed + write.count >= wanted
                # A wait may be as large as a write, so it does not go with a large one.
                is_last &= not suspend or write.size < REQUEST_BYTES // 4
                if is_last and suspend and self._added == wanted and (wait := suspend()):
                    write.body["suspend"] = wait
                    write.size += len(json.dumps(wait))
                changes = await self._write_when_space(write) if write.size else None

                with self.lock:
                    self._committed += write.count
                    self._set_lacks_space(False)
                    self.events.on_stored(write.events)
                    if changes is not None:
                        self._merge(changes)
                if is_last:
                    return

    async def _fill(self, write: _Write, wanted: int, emitted: int) -> bool:
        """Takes additions from the buffer, each after the events that were emitted before it.

        Returns false if one of those, or of the first `emitted` events, is left for another write.
        """
        while True:
            if self.events.count and await self._count_stored_events():
                self._merge(await self._load())
                write.body["after"] = self.seq
            with self.lock:
                is_due = self._committed < wanted and bool(self._buffer)
                # Later events wait, or a steady flow of them could keep a large step out for ever.
                until = self._buffer[0].events_before if is_due else emitted
                if until:
                    outside = self.events.take_outside(until, REQUEST_BYTES - write.size)
                    write.add_events(outside, self.events.note_bytes)
                    if self.events.awaits_write(until):
                        return False
                if not (is_due and self._has_space(write)):
                    return True
                addition = self._buffer.popleft()
            await self._include(write, addition)

    def _note_events(self, write: _Write) -> None:
        if not write.events:
            return
        with self.lock:
            if len(self.entries) < _NOTED_ENTRIES_MAX:
                write.body["entries"] += self.events.notes_for(write.events)

    def _has_space(self, write: _Write) -> bool:
        addition = self._buffer[0]
        # The cluster would cancel the compensation's children along with the earlier ones.
        if addition.name == _INTERRUPTED and write.body["after"] < self.seq:
            return False

        if not (write.size or write.count):
            return True

        size = write.size + sum(event.size for event in addition.events)
        count_max = _WRITE_ENTRIES_MAX - (_EVENT_NOTES_MAX if self.events.note_bytes else 0)
        return write.count < count_max and (size < REQUEST_BYTES or not write.size)

    async def _include(self, write: _Write, addition: Addition) -> None:
        write.count += 1
        stored = self.entries.get(addition.name)
        if addition.kind == "handled":
            write.body["handled"].append(addition.name)
            write.size += len(json.dumps(addition.name))
        elif stored and stored["kind"] == addition.kind and not _is_running_note(addition.name):
            with self.lock:
                self.events.drop(addition.events)
        elif entry := await self._encode_when_space(addition):
            self._note_start(addition, entry, write.body)
            write.body["entries"].append(entry)
            write.size += _size_of(entry)
            write.add_events(addition.events)

    def _note_start(self, addition: Addition, entry: Json, body: Json) -> None:
        """Says what had happened when the entry began, if something has happened since."""
        began_after = addition.began_after
        if began_after is None:
            return
        if addition.kind == "step" and (began_after < self.seq or body["entries"]):
            entry["began_after"] = began_after
        elif addition.kind == "child" and CANCEL in self.entries:
            # The cluster cancels a child whose writer did not know of a graceful cancel.
            body["after"] = min(body["after"], began_after)

    async def _encode_when_space(self, addition: Addition) -> Json | None:
        wait = SpaceWait(self.task, self._deferrals)
        can_wait = _creates_task(addition.fields)
        while not (self.deferral and can_wait):
            try:
                return await self._encode(addition)
            except NoSpace as refusal:
                self._set_lacks_space(True)
                deferral = wait.deferral(refusal)
                if not (can_wait and deferral and self._try_defer(deferral)):
                    await wait.pause(refusal)
        return None

    async def _encode_state_when_space(self, changes: Changes) -> Json | None:
        """Returns `None` if the save is left to the next attempt."""
        wait = SpaceWait(self.task, self._deferrals)
        while True:
            try:
                return await Effects(changes, []).encode_changes(self._engine().link.put_blob)
            except NoSpace as refusal:
                deferral = wait.deferral(refusal)
                if deferral and self._leave_to_next_attempt([], deferral):
                    return None
                await wait.pause(refusal)

    async def _write_when_space(self, write: _Write) -> list[Json] | None:
        wait = SpaceWait(self.task, self._deferrals)
        body = write.body
        while not self._skips_writes:
            if self.deferral:
                body["entries"] = [one for one in body["entries"] if not _creates_task(one)]
                body.pop("suspend", None)

            try:
                return await self._write(body, write.size)
            except NoSpace as refusal:
                if not self._waits_for_space:
                    raise
                self._set_lacks_space(True)
                deferral = wait.deferral(refusal)
                if not (deferral and self._leave_to_next_attempt(body["entries"], deferral)):
                    await wait.pause(refusal)
        return None

    def _set_lacks_space(self, lacks_space: bool) -> None:
        with self.lock:
            self._lacks_space = lacks_space
            self._report_waiting_result()

    def _report_waiting_result(self) -> None:
        is_unwritten = self._committed < self._last_outcome
        is_waiting = self._lacks_space and is_unwritten and not self.is_stopped
        if is_waiting or self._is_result_waiting:
            self._is_result_waiting = is_waiting
            self.gate.on_result_waiting(is_waiting)

    def _leave_to_next_attempt(self, entries: list[Json], deferral: RetryLater) -> bool:
        """Returns false if all of a refused write may be needed by a step."""
        with self.lock:
            unwritten = [*entries, *(addition.fields for addition in self._buffer)]
            has_outcome = any("took_ms" in fields for fields in unwritten)
            # A handler that is no workflow has no observer, and would lose its work.
            is_between_steps = bool(self._observer and self._observer.is_between_steps())
            self._skips_writes = is_between_steps and not has_outcome
            if not (self._skips_writes or any(map(_creates_task, entries))):
                return False

            return self._try_defer(deferral)

    def _try_defer(self, deferral: RetryLater) -> bool:
        with self.lock:
            if self._observer and self._observer.has_executing_step():
                return False

            self.deferral = self.deferral or deferral
            if self._observer:
                self._observer.on_deferred()
            return True

    async def _encode(self, addition: Addition) -> Json:
        entry = {"name": addition.name, **addition.fields}
        if addition.data is None:
            return entry

        if len(addition.data) <= INLINE_BYTES_MAX:
            payload = to_inline(addition.data)
        else:
            try:
                digest = await self._engine().link.put_blob(addition.data)
            except QuorateError as error:
                error.args = (f"the {addition.kind} {addition.name!r}: {error}",)
                raise
            payload = {"blob": digest, "size": len(addition.data)}

        if addition.kind == "child":
            entry["child"] = {"input": payload, **entry["child"]}
        elif "send" in entry:
            entry["send"] = {"input": payload, **entry["send"]}
        else:
            entry["value"] = payload
        return entry

    async def _write(self, body: Json, size: int) -> list[Json]:
        """Returns the entries that have changed."""
        body |= {"task": self.task, "token": self._token}
        may_suspend = "suspend" in body
        if may_suspend:
            self.gate.on_suspending(True)

        try:
            written = await self._under_lease(self._engine().link.write(body, size))
        except Exception:
            if may_suspend:
                self.gate.on_suspending(False)
            raise

        if written["suspended"]:
            self._engine().cache.put(self.task, self.entries)
            await self._end_lease()
        if may_suspend:
            self.gate.on_suspending(False)

        entries: list[Json] = written["entries"]
        if written["more"]:
            entries += await self._changes(entries[-1]["seq"] if entries else self.seq)
        return entries

    async def _under_lease(self, request: Awaitable[T]) -> T:
        try:
            return await request
        except (ConflictError, NotFoundError):
            # A name of another kind is a conflict too.
            if await self._engine().link.holds_lease(self.task, self._token):
                raise
            await self._end_lease()

    async def _end_lease(self) -> NoReturn:
        """Keeps the request lock until `close` cancels it, so nothing resumes before that."""
        self._release()
        while True:
            await asyncio.Event().wait()

    async def _changes(self, after: int) -> list[Json]:
        """Reads all pages, so that the handler never sees a part of the changes."""
        entries: list[Json] = []
        while True:
            page = await self._engine().link.read(
                self.task, entries[-1]["seq"] if entries else after
            )
            entries += page["entries"]
            if not page["more"]:
                break

        # Reads are not fenced. Without its lease, the handler could take a branch that the next
        # attempt does not take. A checked replay has no lease, and its token is 0.
        if (
            entries
            and self._token
            and not await self._engine().link.holds_lease(self.task, self._token)
        ):
            await self._end_lease()
        return entries

    def _merge(self, entries: list[Json]) -> None:
        with self.lock:
            for entry in entries:
                self.entries[entry["name"]] = entry
            self.seq = max(self.seq, entries[-1]["seq"] if entries else 0)
            if not self.is_loaded:
                self.events.on_loaded(entries)
            self.is_loaded = True
            if self._observer:
                self._observer.on_merged(entries)

    def _stop(self, error: Exception | None) -> None:
        with self.lock:
            if self.is_stopped:
                return
            self._error = error
            self._end_ticks()
            self.watch_cancel(False)
            self.is_stopped = True
            if self._stopped:
                self._stopped.set_result(None)

            # Without this reference cycle, the attempt is freed without the garbage collector.
            if observer := self._observer:
                self._observer = None
                observer.on_stopped()

            for request in self._requests:
                request.on_done(None)
                if task := request.task:
                    _loops.post(task.get_loop(), task.cancel)
            self._requests.clear()
            self._report_waiting_result()


def _size_of(entry: Json) -> int:
    """The most common entry, a step's inline result, is measured without being encoded twice."""
    if entry.keys() == _RESULT_FIELDS and "base64" in entry["value"]:
        return _RESULT_FRAME_BYTES + len(json.dumps(entry["name"])) + len(entry["value"]["base64"])
    return len(json.dumps(entry))


def _creates_task(fields: Json) -> bool:
    return "child" in fields or "send" in fields


def _is_running_note(name: str) -> bool:
    """Each attempt writes this note again."""
    return name.startswith(RUNNING)
