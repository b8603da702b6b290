"""Waits for tasks to end, in the shared requests of each event loop."""

import asyncio
import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from ._failing_runs import FailingRuns
from ._transport import Transport, segment
from ._values import Task
from ._wait_lanes import Buffering, WaitLanes

_CANONICAL_ID = re.compile("t[0-9a-f]{16}")


class Waits:
    def __init__(self, http: Transport) -> None:
        self._http = http
        self._buffering = Buffering()
        # Futures belong to one event loop.
        self._lanes: dict[asyncio.AbstractEventLoop, WaitLanes] = {}
        self._failing_runs: dict[asyncio.AbstractEventLoop, FailingRuns] = {}

    @contextmanager
    def failing_runs(self) -> Iterator[FailingRuns]:
        loop = asyncio.get_running_loop()
        if loop not in self._failing_runs:
            self._failing_runs[loop] = FailingRuns(self._http)

        runs = self._failing_runs[loop]
        try:
            yield runs
        finally:
            if not runs.callers:
                self._failing_runs.pop(loop, None)

    async def wait(self, id: str) -> Task:
        # A malformed id would fail a shared request, and another spelling would not match its answer.
        if not _CANONICAL_ID.fullmatch(str(id)):
            task = await self._http.json("GET", f"/v1/tasks/{segment(id)}", Task.parse)
            id = task.id

        loop = asyncio.get_running_loop()
        if loop not in self._lanes:
            forget = partial(self._lanes.pop, loop)
            self._lanes[loop] = WaitLanes(self._http, self._buffering, forget)
        return await self._lanes[loop].wait(id)

    async def close(self) -> None:
        if lanes := self._lanes.get(asyncio.get_running_loop()):
            await lanes.close_answered()
