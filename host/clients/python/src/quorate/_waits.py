"""Waits for tasks to end: in shared requests, or one by one at an older node."""

import asyncio
import re
from contextlib import aclosing
from functools import partial
from typing import Any

from ._feature import Feature
from ._transport import Transport, segment
from ._values import Task
from ._wait_lanes import WaitLanes

# Each watched task takes a connection and one of the node's streams. Further waits poll.
_WATCHES_MAX = 32
# A malformed id would fail a shared request, and another spelling would not match its answer.
_CANONICAL_ID = re.compile("t[0-9a-f]{16}")


class Waits:
    def __init__(self, http: Transport) -> None:
        self._http = http
        self._shared_route = Feature()
        # Unusable for a while after a proxy has buffered a response.
        self._streaming = Feature()
        # Futures belong to one event loop.
        self._lanes: dict[asyncio.AbstractEventLoop, WaitLanes] = {}
        self._watches = 0

    async def wait(self, id: str) -> Task:
        path = f"/v1/tasks/{segment(id)}"
        pause = 0.1
        while True:
            if task := await self._wait_shared(id):
                return task
            if self._watches < _WATCHES_MAX:
                return await self._watch(path)

            await asyncio.sleep(pause := min(pause * 2, 2))
            if (task := await self._http.json("GET", path, Task.parse)).finished:
                return task

    async def close(self) -> None:
        if lanes := self._lanes.get(asyncio.get_running_loop()):
            await lanes.close_answered()

    async def _wait_shared(self, id: str) -> Task | None:
        if not (self._shared_route.is_usable and _CANONICAL_ID.fullmatch(str(id))):
            return None

        loop = asyncio.get_running_loop()
        if loop not in self._lanes:
            forget = partial(self._lanes.pop, loop)
            self._lanes[loop] = WaitLanes(self._http, self._shared_route, self._streaming, forget)
        return await self._lanes[loop].wait(id)

    async def _watch(self, path: str) -> Task:
        self._watches += 1
        try:
            async with aclosing(self._http.events(f"{path}/watch", {}, finished_task)) as events:
                return await anext(events)
        finally:
            self._watches -= 1


def finished_task(name: str, id: str, data: Any) -> Task | None:
    return task if name == "task" and (task := Task.parse(data)).finished else None
