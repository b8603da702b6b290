"""Follows the journal while a handler waits, and suspends its task once nothing else can happen."""

import asyncio
import json
import time
from collections.abc import Collection
from functools import partial
from typing import Protocol

from .journal import Journal
from .link import REQUEST_BYTES, Json
from .operations import Operation, State, Wait

# Seconds without activity before a suspension. Code outside steps is invisible from here, so a
# handler with several branches gets longer to reach its next step.
_LINGER_ALONE = 0.002
_LINGER = 0.1
# Seconds between reads of the journal while a step keeps a waiting task from suspending.
_POLL = 1.0
# The API's limit on the names of a wait.
_NAMES_MAX = 10_000

# From this many entries, a handler stays alive for a short timer, since a replay would cost more.
_STAY_ENTRIES_MIN = 16
# The seconds of such a timer, and those by which the cluster may fire it late.
_SHORT_TIMER = 1.0
_TIMER_DELAY = 0.25
# For any other wait, it stays for as long as a replay would take, unless that is negligible.
_REPLAY_PER_ENTRY = 0.0001
_REPLAY_MIN = 0.01
# An attempt stays only until it is this old, so that other tasks get the slot too.
_STAY_AGE_MAX = 10.0


class Handler(Protocol):
    """The state of a handler's branches, under the journal's lock."""

    has_branches: bool
    # The time at which a branch last went on or began to wait, by `time.monotonic`.
    active_at: float

    @property
    def waits(self) -> Collection[Wait]: ...

    def unawaited(self) -> list[Operation]: ...

    def is_blocked(self) -> bool: ...

    def keep_failures(self) -> None: ...

    def poke(self) -> None: ...


class Suspension:
    """Keeps no reference to the handler, which would form a cycle."""

    def __init__(self, journal: Journal, run_timeout: float | None) -> None:
        self._journal = journal
        age_max = _STAY_AGE_MAX if run_timeout is None else min(_STAY_AGE_MAX, run_timeout / 2)
        self._stay_deadline = time.monotonic() + age_max
        self._is_watching = False
        # Whether a write that may suspend the task is in flight.
        self.is_in_flight = False

    def watch(self, handler: Handler) -> None:
        """Call this under the lock, whenever the handler has become quiet."""
        if not self._is_watching and _has_parked(handler):
            self._is_watching = True
            self._journal.start(partial(self._watch, handler))

    def writes_soon(self, handler: Handler) -> bool:
        """Whether a wait that begins now is written within the shortest linger."""
        return not (self._is_watching or handler.has_branches)

    async def _watch(self, handler: Handler) -> None:
        """Runs on the engine's loop for as long as any branch waits for the journal to change."""
        polled = time.monotonic()
        while True:
            with self._journal.lock:
                if not _has_parked(handler):
                    self._is_watching = False
                    return
                active_at = handler.active_at
                is_blocked = handler.is_blocked()
                pause = self._pause_while_staying(handler) if is_blocked else None

            if pause is not None:
                await self._journal.flush()
                await asyncio.sleep(pause)
                await self._journal.read(again=True)
                continue

            is_slow = handler.has_branches or (
                not is_blocked and time.monotonic() - active_at > _LINGER
            )
            await asyncio.sleep(_LINGER if is_slow else _LINGER_ALONE)
            if is_blocked:
                await self._journal.flush_reports()
            with self._journal.lock:
                may_suspend = is_blocked and _is_idle_since(handler, active_at)
                if may_suspend:
                    handler.keep_failures()
            suspend = partial(self._suspend, handler, active_at)
            await self._journal.flush(suspend if may_suspend else None)

            with self._journal.lock:
                if self.is_in_flight:
                    self.is_in_flight = False
                    handler.poke()
                now = time.monotonic()
                is_due = any(polled - _TIMER_DELAY < due <= now for due in _dues(handler))
            if is_due or now - polled > _POLL:
                await self._journal.read(again=True)
                polled = time.monotonic()

    def _pause_while_staying(self, handler: Handler) -> float | None:
        """The seconds until the next read, if the wait is likely to end before a replay would."""
        now = time.monotonic()
        entries = len(self._journal.entries)
        if entries < _STAY_ENTRIES_MIN or now >= self._stay_deadline:
            return None

        waited = now - handler.active_at
        soon = [due - now for due in _dues(handler) if -_TIMER_DELAY < due - now <= _SHORT_TIMER]
        if soon and now + min(soon) < self._stay_deadline:
            return min(max(min(soon), -min(soon) / 2, 0.001), _LINGER)

        replay = min(entries * _REPLAY_PER_ENTRY, _SHORT_TIMER)
        if _REPLAY_MIN <= replay and waited < replay:
            return min(max(waited / 2, _LINGER_ALONE), _LINGER)
        return None

    def _suspend(self, handler: Handler, active_at: float) -> Json | None:
        """Returns the wait to suspend on, unless a branch has gone on or still can."""
        with self._journal.lock:
            if not _is_idle_since(handler, active_at):
                return None
            self.is_in_flight = True
            started = (one for one in handler.unawaited() if one.state is State.BACKING_OFF)
            next_tries = [Wait([step], pending={step: None}) for step in started]
            return _union([*handler.waits, *next_tries])


def _has_parked(handler: Handler) -> bool:
    for wait in handler.waits:
        for operation in wait.pending:
            if _awaited_name(operation):
                return True
    return False


def _dues(handler: Handler) -> list[float]:
    return [one.due for wait in handler.waits for one in wait.pending if one.due]


def _is_idle_since(handler: Handler, active_at: float) -> bool:
    return handler.active_at == active_at and handler.is_blocked()


def _awaited_name(operation: Operation) -> str | None:
    if operation.state is State.BACKING_OFF:
        return operation.backoff
    return operation.name if operation.state is State.PENDING else None


def _union(waits: Collection[Wait]) -> Json:
    """Returns one wait that is met no later than any of `waits`, as far as the limits allow."""

    def missing(wait: Wait) -> int:
        # A step's next try cannot wait for the rest of a join.
        has_backoff = any(one.state is State.BACKING_OFF for one in wait.pending)
        return len(wait.pending) if wait.needs_all and not has_backoff else 1

    need = min(map(missing, waits))
    parts = []
    for wait in waits:
        names = [name for operation in wait.pending if (name := _awaited_name(operation))]
        # A join is not met before any `need` of its names have settled. The last ones tend to
        # settle last, which saves waking for each of the others.
        parts.append(names[-need:] if missing(wait) == len(names) else names)

    on: list[str] = []
    size = 0
    for name in dict.fromkeys(name for part in sorted(parts, key=len) for name in reversed(part)):
        size += len(json.dumps(name)) + 2
        if len(on) == _NAMES_MAX or size > REQUEST_BYTES:
            break
        on.append(name)
    return {"on": on, "need": min(need, len(on))}
