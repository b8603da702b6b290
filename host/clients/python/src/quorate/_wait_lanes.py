"""Merges any number of waits for tasks into a few `POST /v1/tasks:wait` requests.

An open request cannot take further ids. So new waits gather in a pool, and the first free lane
sends the whole pool. The later lanes hold their requests only briefly, so a new wait starts soon.
A request that expires returns its waits to the pool along with those of all later lanes, so long
waits gather in the long requests.

A proxy that buffers a response holds back each task's event until the request ends. A node starts
its response with a comment, so the lack of that comment reveals the proxy. Requests for several
tasks are then kept short.
"""

import asyncio
import contextvars
import copy
import itertools
import time
from collections.abc import Callable
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from ._errors import QuorateError, from_problem
from ._sse import BufferedError
from ._transport import Transport
from ._values import Task, shaped

# The seconds for which a node may hold each lane's request.
_LANE_WAITS = (30.0,) * 8 + (8.0, 2.0, 0.5, 0.12, 0.03, 0.01)
# A repeat ends before the client gives up on its headers, so it also passes a proxy that buffers.
_REPEAT_WAIT_MAX = 1.0
# Seconds after the headers by which a node's first comment is due.
_GREETING_WAIT = 0.5
# The seconds for which a proxy that buffers may hold back one task's event for the other tasks.
_BUFFERED_WAIT_MAX = 0.25
# A request for one task ends with that task, so it only has to end before it counts as silent.
_BUFFERED_LONE_WAIT_MAX = 20.0
# Seconds after a buffered response until a long request is tried again.
_BUFFERED_PERIOD = 60.0
# The API's limit on a request. Further waits stay in the pool for the next free lane.
_IDS_MAX = 10_000
_RETRY_PAUSE = 0.25
# Seconds for which a request without waits may end by itself, which keeps its connection.
_ABORT_DELAY = 0.1


class Buffering:
    """Remembers for a while that a proxy has buffered a response."""

    def __init__(self) -> None:
        self._expected_until = 0.0

    @property
    def is_expected(self) -> bool:
        return time.monotonic() < self._expected_until

    def on_detected(self) -> None:
        self._expected_until = time.monotonic() + _BUFFERED_PERIOD


@dataclass(eq=False)
class _Wait:
    id: str
    outcome: asyncio.Future[Task]
    request: "_Request | None" = None
    unreadable_since: float | None = None


@dataclass(eq=False)
class _Request:
    # The waits that still need an answer, by task id.
    waits: dict[str, set[_Wait]] = field(default_factory=dict)
    sending: asyncio.Task[None] | None = None

    def abandon(self, wait: _Wait) -> None:
        self.waits[wait.id].remove(wait)
        if not self.waits[wait.id]:
            self.take(wait.id)

    def take(self, *ids: str) -> list[_Wait]:
        taken = [wait for id in ids for wait in self.waits.pop(id, ())]
        for wait in taken:
            wait.request = None

        if not self.waits and self.sending and not self.sending.done():
            self.sending.get_loop().call_later(_ABORT_DELAY, self.sending.cancel)
        return [wait for wait in taken if not wait.outcome.done()]


class WaitLanes:
    """The waits of one event loop. Calls `on_idle` when it has no wait and no request left."""

    def __init__(
        self, http: Transport, buffering: Buffering, on_idle: Callable[[], object]
    ) -> None:
        self._http = http
        self._buffering = buffering
        self._on_idle = on_idle
        self._loop = asyncio.get_running_loop()
        self._callers = 0
        # A dictionary keeps the order of arrival, and lets a caller leave in constant time.
        self._pool: dict[_Wait, None] = {}
        self._requests: dict[int, _Request] = {}
        self._is_dispatch_due = False

    async def wait(self, id: str) -> Task:
        # A wait never joins an open request, whose answer may be older than a retry of the task.
        wait = _Wait(id, self._loop.create_future())
        self._callers += 1
        self._enqueue([wait])
        try:
            return await wait.outcome
        finally:
            self._callers -= 1
            self._pool.pop(wait, None)
            if wait.request:
                wait.request.abandon(wait)
            self._report_if_idle()

    async def close_answered(self) -> None:
        """Ends the requests that only await the end of their response."""
        answered = [one.sending for one in self._requests.values() if one.sending and not one.waits]
        for sending in answered:
            sending.cancel()
        await asyncio.gather(*answered, return_exceptions=True)

    def _report_if_idle(self) -> None:
        if not (self._callers or self._requests):
            self._on_idle()

    def _enqueue(self, waits: list[_Wait]) -> None:
        self._pool.update((wait, None) for wait in waits if not wait.outcome.done())
        if self._pool and not self._is_dispatch_due:
            self._is_dispatch_due = True
            # The empty context keeps one caller's trace out of the shared request.
            self._loop.call_soon(self._dispatch, context=contextvars.Context())

    def _dispatch(self) -> None:
        self._is_dispatch_due = False
        for lane, seconds in enumerate(_LANE_WAITS):
            if not self._pool:
                return
            if lane in self._requests:
                continue

            request = self._requests[lane] = _Request()
            for wait in list(itertools.islice(self._pool, _IDS_MAX)):
                del self._pool[wait]
                wait.request = request
                request.waits.setdefault(wait.id, set()).add(wait)
            request.sending = self._loop.create_task(self._send(request, seconds))
            request.sending.add_done_callback(partial(self._on_ended, lane))

    def _on_ended(self, lane: int, sending: asyncio.Task[None]) -> None:
        request = self._requests.pop(lane)
        unanswered = request.take(*request.waits)
        error = None if sending.cancelled() else sending.exception()

        for wait in unanswered:
            if error is None:
                wait.unreadable_since = None
            else:
                wait.outcome.set_exception(copy.copy(error))

        if unanswered and error is None:
            for other, later in self._requests.items():
                if other > lane and len(unanswered) + len(later.waits) <= _IDS_MAX:
                    unanswered += later.take(*later.waits)

        self._enqueue(unanswered)
        self._report_if_idle()

    async def _send(self, request: _Request, seconds: float) -> None:
        greeting_wait = None
        if not self._buffering.is_expected:
            greeting_wait = _GREETING_WAIT
        elif len(request.waits) == 1:
            seconds = min(seconds, _BUFFERED_LONE_WAIT_MAX)
        else:
            # A request costs its node in proportion to its tasks.
            seconds = min(seconds, max(_BUFFERED_WAIT_MAX, len(request.waits) / 2000))

        attempts = itertools.count()
        node = self._http.preferred

        def body() -> dict[str, Any]:
            nonlocal node
            if not request.waits:
                raise asyncio.CancelledError

            node = self._http.preferred
            held = min(seconds, _REPEAT_WAIT_MAX) if next(attempts) else seconds
            return {"ids": list(request.waits), "wait_ms": round(held * 1000)}

        earliest_repeat = self._loop.time() + min(seconds, _RETRY_PAUSE)
        events = self._http.events(
            "/v1/tasks:wait", {}, _answer, body=body, ends=True, greeting_wait=greeting_wait
        )
        try:
            async with aclosing(events):
                async for id, outcome in events:
                    if isinstance(outcome, QuorateError) and outcome.transient:
                        self._http.leave(node)
                    for wait in request.take(id):
                        self._settle(wait, outcome)
        except BufferedError:
            # The waits return to the pool, as if the request had expired.
            self._buffering.on_detected()

        # A node that is shutting down ends every request at once.
        if request.waits:
            await asyncio.sleep(earliest_repeat - self._loop.time())

    def _settle(self, wait: _Wait, outcome: Task | QuorateError) -> None:
        if isinstance(outcome, Task):
            wait.outcome.set_result(outcome)
            return

        now = self._loop.time()
        if wait.unreadable_since is None:
            wait.unreadable_since = now
        if outcome.transient and now - wait.unreadable_since < self._http.timeout:
            self._loop.call_later(_RETRY_PAUSE, self._enqueue, [wait])
        else:
            wait.outcome.set_exception(copy.copy(outcome))


def _answer(name: str, _: str, data: Any) -> tuple[str, Task | QuorateError] | None:
    if name == "task":
        return shaped(data, id=str)["id"], Task.parse(data["task"])
    if name == "failed":
        return shaped(data, id=str)["id"], from_problem(data["problem"])
    return None
