"""Tells a caller who waits for a task that its run is failing or paused.

A wait learns only of a task's end, which a failing run may never reach. So the tasks that take a
while are also read now and then, at a rate that does not grow with their number.
"""

import asyncio
import contextvars
import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import islice

from ._errors import QuorateError
from ._transport import Transport, segment
from ._turn import SessionId
from ._values import Task, shaped
from ._workflows import TaskTree

log = logging.getLogger("quorate")

# Seconds between rounds of reads, and the least age of a wait that is read.
_INTERVAL = 2.0
# The tasks of one round. The others take their turn in later rounds. As many timeouts at a time
# get a fresh read, and any further ones only what a round has found.
_READS_MAX = 16
# Seconds by which a read may delay the timeout that it explains.
_READ_TIMEOUT = 1.0
# The descendants that are searched for the failure that holds their ancestor up.
_DESCENDANTS_MAX = 100


@dataclass(eq=False, slots=True)
class Watched:
    id: str
    since: float
    failure: str | None = None


class FailingRuns:
    """Those of one event loop."""

    def __init__(self, http: Transport) -> None:
        self._http = http
        # The waits that have not been told of a failure. The next one to read is first.
        self._untold: dict[Watched, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._round: asyncio.Task[None] | None = None
        self._explaining = 0
        self.callers = 0

    @contextmanager
    def watching(self, id: str) -> Iterator[Watched]:
        watched = Watched(id, time.monotonic())
        self._untold[watched] = None
        self.callers += 1
        if not self._timer:
            self._schedule_round()

        try:
            yield watched
        finally:
            self.callers -= 1
            self._untold.pop(watched, None)
            if not self._untold:
                self._stop_rounds()

    async def explain(self, watched: Watched) -> str | None:
        """Describes the failure, if there is one, behind a wait that has timed out."""
        if self._explaining >= _READS_MAX:
            return watched.failure

        self._explaining += 1
        try:
            with suppress(QuorateError, TimeoutError):
                async with asyncio.timeout(_READ_TIMEOUT):
                    return await self._find_failure(watched.id)
            return watched.failure
        finally:
            self._explaining -= 1

    def _schedule_round(self) -> None:
        def start() -> None:
            self._round = asyncio.create_task(self._read_round())

        # The empty context keeps one caller's trace out of the shared reads.
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(_INTERVAL, start, context=contextvars.Context())

    def _stop_rounds(self) -> None:
        for pending in (self._timer, self._round):
            if pending:
                pending.cancel()
        self._timer = self._round = None

    async def _read_round(self) -> None:
        began_by = time.monotonic() - _INTERVAL / 2
        due = list(islice((one for one in self._untold if one.since <= began_by), _READS_MAX))
        await asyncio.gather(*map(self._read, due))

        self._timer = self._round = None
        if self._untold:
            self._schedule_round()

    async def _read(self, watched: Watched) -> None:
        # The wait itself reports an outage or a missing task.
        with suppress(QuorateError):
            watched.failure = await self._find_failure(watched.id)
        if watched not in self._untold:
            return

        del self._untold[watched]
        if watched.failure:
            log.warning("still waiting for task %s: %s", watched.id, watched.failure)
        else:
            self._untold[watched] = None

    async def _find_failure(self, id: str, *, follows_session: bool = True) -> str | None:
        task = await self._task(id)
        if task.finished:
            return None
        if failure := _describe(task):
            return f"it {failure}"

        if task.waiting:
            return await self._find_in_descendants(task)
        if follows_session and task.state == "queued" and not task.attempts:
            return await self._find_in_turn_ahead(task)
        return None

    async def _find_in_descendants(self, parent: Task) -> str | None:
        path = f"/v1/tasks/{parent.id}/tree"
        tree = await self._http.json("GET", path, TaskTree.parse, query={"limit": _DESCENDANTS_MAX})
        failing = next((one for one in tree.tasks[1:] if one.state == "retrying"), None)
        failure = failing and _describe(await self._task(failing.id))
        return f"its descendant {failing.id} {failure}" if failing and failure else None

    async def _find_in_turn_ahead(self, turn: Task) -> str | None:
        if not (session := SessionId.of(turn.record["spec"])):
            return None

        path = f"/v1/sessions/{segment(session.capability)}/{segment(session.name)}"
        info = await self._http.json("GET", path, shaped, query={"namespace": session.namespace})
        if (current := info.get("current")) in (None, turn.id):
            return None
        failure = await self._find_failure(current, follows_session=False)
        return failure and f"the turn {current} is ahead of it, and {failure}"

    async def _task(self, id: str) -> Task:
        return await self._http.json("GET", f"/v1/tasks/{segment(id)}", Task.parse)


def _describe(task: Task) -> str | None:
    run = task.run
    summary = (task.error or "").partition("\n")[0]
    advice = f"see `quorate task why {task.id}`"
    if run and run.paused:
        return f"is paused: {summary}; {advice}"
    if run and run.failing:
        return f"is failing at the step {run.failing.step!r}: {run.failing.error}; {advice}"
    if task.state == "retrying" and summary:
        return f"is failing: {summary}; {advice}"
    return None
