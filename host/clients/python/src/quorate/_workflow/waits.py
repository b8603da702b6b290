"""Parks the branches of a handler that wait, and suspends the task once all of them do."""

import asyncio
import json
import time
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial

from .. import _loops
from . import dual
from .journal import Journal
from .link import REQUEST_BYTES, Json

CANCEL = "$cancel"

# Seconds without activity before a suspension. Code outside steps is invisible from here, so a
# handler with several branches gets longer to reach its next step.
_LINGER_ALONE = 0.002
_LINGER = 0.1
# Seconds between reads of the journal while a step keeps a waiting task from suspending.
_POLL = 1.0
# The API's limit on the names of a wait.
_NAMES_MAX = 10_000


@dataclass(eq=False)
class _Wait:
    # An ordered set.
    pending: dict[str, None]
    needs_all: bool
    loop: asyncio.AbstractEventLoop | None = field(default_factory=dual.running_loop)
    woken: Future[None] = field(default_factory=_loops.promise)


class Waits:
    def __init__(self, journal: Journal) -> None:
        self._journal, self._lock = journal, journal.lock
        # The branch in which the handler started.
        self.root: object = None
        self._has_branches = False
        # The workflow methods in progress, including the parked ones.
        self._operations = 0
        # Grows whenever a branch goes on or parks.
        self._activity = 0
        self._parked: dict[_Wait, None] = {}
        self._by_name: dict[str, set[_Wait]] = {}
        self._is_watching = False
        # Unresolved while a write that may suspend the task is in flight.
        self._suspension: Future[None] | None = None
        self._drained: Future[None] | None = None
        journal.on_settled = self._settle
        journal.stopped.add_done_callback(lambda _: self._stop())

    @contextmanager
    def operation(self) -> Iterator[None]:
        """Keeps the task from suspending during the block, except while it is in `park`."""
        with self._lock:
            self._operations += 1
            self._activity += 1
            self._has_branches |= dual.branch() is not self.root
        try:
            yield
        finally:
            with self._lock:
                self._operations -= 1
                self._activity += 1
                if self._drained and not self._operations:
                    self._end_drain()

    async def confirm_lease(self) -> None:
        """Waits for the answer to a suspension that was sent before this operation began."""
        if suspension := self._suspension:
            await dual.result(suspension)
        self._journal.check()

    def park(self, pending: list[str], needs_all: bool) -> _Wait:
        """Call this under the lock, and then `until_woken`. A graceful cancel also wakes it."""
        wait = _Wait(dict.fromkeys(pending), needs_all)
        self._parked[wait] = None
        self._activity += 1
        for name in wait.pending:
            self._by_name.setdefault(name, set()).add(wait)
        if not self._is_watching:
            self._is_watching = True
            self._journal.start(self._watch)
        return wait

    async def until_woken(self, wait: _Wait) -> None:
        try:
            await dual.result(wait.woken)
        finally:
            with self._lock:
                self._wake(wait)

    async def drain(self) -> None:
        """Wakes the parked branches of a handler that has ended, and waits for its steps."""
        with self._lock:
            self.wake_all()
            if not self._operations or self._journal.stopped.done():
                return
            drained = self._drained = _loops.promise()
        await dual.result(drained)

    def _end_drain(self) -> None:
        if drained := self._drained:
            self._drained = None
            drained.set_result(None)

    def _end_suspension(self) -> None:
        if suspension := self._suspension:
            self._suspension = None
            suspension.set_result(None)

    def _stop(self) -> None:
        self.wake_all()
        self._end_suspension()
        self._end_drain()

    def _settle(self, entries: list[Json]) -> None:
        for entry in entries:
            if entry["name"] == CANCEL:
                self.wake_all()
            for wait in self._by_name.pop(entry["name"], ()):
                del wait.pending[entry["name"]]
                if not (wait.needs_all and wait.pending):
                    self._wake(wait)

    def wake_all(self) -> None:
        """Call this under the lock."""
        for wait in list(self._parked):
            self._wake(wait)

    def _wake(self, wait: _Wait) -> None:
        if wait in self._parked:
            del self._parked[wait]
            for name in wait.pending:
                self._by_name[name].discard(wait)
            self._activity += 1
            wait.woken.set_result(None)

    async def _watch(self) -> None:
        """Runs on the link's loop for as long as any branch is parked."""
        polled = time.monotonic()
        while True:
            with self._lock:
                if not self._parked:
                    self._is_watching = False
                    return
                activity, loop = self._activity, next(iter(self._parked)).loop
            await asyncio.sleep(_LINGER if self._has_branches else _LINGER_ALONE)
            if loop and not loop.is_closed():
                await asyncio.wrap_future(
                    asyncio.run_coroutine_threadsafe(dual.let_others_run(), loop)
                )
            await self._journal.flush(partial(self._suspend, activity))
            with self._lock:
                self._end_suspension()
            if self._parked and time.monotonic() - polled > _POLL:
                await self._journal.read(again=True)
                polled = time.monotonic()

    def _suspend(self, activity: int) -> Json | None:
        """Returns the wait to suspend on, unless a branch has gone on or still can."""
        with self._lock:
            if activity != self._activity or not 0 < self._operations == len(self._parked):
                return None
            self._suspension = _loops.promise()
            return _union(list(self._parked))


def _union(waits: list[_Wait]) -> Json:
    """Returns one wait that is met no later than any of `waits`, as far as the limits allow."""
    need = min(len(wait.pending) if wait.needs_all else 1 for wait in waits)
    # A join is not met before any `need` of its names have settled. The last ones tend to settle
    # last, which saves waking for each of the others.
    parts = [list(wait.pending)[-need if wait.needs_all else 0 :] for wait in waits]
    on: list[str] = []
    size = 0
    for name in dict.fromkeys(name for part in sorted(parts, key=len) for name in reversed(part)):
        size += len(json.dumps(name)) + 2
        if len(on) == _NAMES_MAX or size > REQUEST_BYTES:
            break
        on.append(name)
    return {"on": on, "need": min(need, len(on))}
