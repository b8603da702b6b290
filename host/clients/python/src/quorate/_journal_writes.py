"""Merges a worker's concurrent journal writes into one request, which also takes results along."""

import asyncio
import contextvars
import json
from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from ._errors import QuorateError, from_problem
from ._merger import ITEM_FAULTS
from ._retry import within_size_limit
from ._transport import Transport
from ._values import shaped
from ._workflow.link import REQUEST_BYTES, Json
from ._workflows import journal_page

# A quarter of the API's limit, because the answer to each write may hold a page of entries.
_WRITES_MAX = 256
# Seconds for which a request holds back the next, whose writes may be for a healthier shard.
_HOLD_BACK = 0.1
# A node gets a second longer for this many events, or a busy one would never answer in time.
_EVENTS_PER_SECOND = 2000


@dataclass(slots=True)
class _Write:
    body: Json
    size: int
    answer: asyncio.Future[Json]


@dataclass(slots=True)
class _Result:
    agent: Json
    item: Json
    size: int
    accepted: asyncio.Future[bool]

    def settle(self, is_accepted: bool) -> None:
        if not self.accepted.done():
            self.accepted.set_result(is_accepted)


class WriteQueue:
    """The methods run on `loop`."""

    def __init__(self, http: Transport, loop: asyncio.AbstractEventLoop) -> None:
        self._http = http
        self._loop = loop
        # Each running task has at most one item here.
        self._queue: deque[_Write | _Result] = deque()
        self._sender: asyncio.Task[None] | None = None
        self._requests: set[asyncio.Task[None]] = set()

    def write(self, body: Json, size: int) -> asyncio.Future[Json]:
        write = _Write(body, size, self._loop.create_future())
        self._queue.append(write)
        if not self._sender:
            # A merged request belongs to no single task's trace.
            self._sender = self._loop.create_task(self._drain(), context=contextvars.Context())
        return write.answer

    async def carry(self, agent: Json, item: Json) -> bool:
        """Sends a task's result with the next writes, if there are any.

        Returns whether the node has accepted the result. Otherwise the caller has to send it.
        """
        if not self._sender:
            return False

        result = _Result(agent, item, len(json.dumps(item)), self._loop.create_future())
        self._queue.append(result)
        return await result.accepted

    async def aclose(self) -> None:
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
            request = self._loop.create_task(self._send(batch))
            self._requests.add(request)
            request.add_done_callback(self._requests.discard)
            await asyncio.wait([request], timeout=_HOLD_BACK)
        self._sender = None

    async def _send(self, batch: list[_Write | _Result]) -> None:
        writes = [one for one in batch if isinstance(one, _Write)]
        results = [one for one in batch if isinstance(one, _Result) and not one.accepted.done()]
        try:
            if writes and results:
                # If the exchange fails, each item's own route finds its error.
                with suppress(Exception):
                    return await self._exchange(writes, results)
        finally:
            for result in results:
                result.settle(False)

        if writes:
            await self._send_writes(writes)

    async def _exchange(self, writes: list[_Write], results: list[_Result]) -> None:
        agent = results[-1].agent
        bodies = [write.body for write in writes]
        items = [dict(result.item) for result in results]
        body = {"incarnation": agent["incarnation"], "max": 0, "writes": bodies, "results": items}
        if effects := [item.pop("effects") for item in items if "effects" in item]:
            body["effects"] = effects

        def parse(answer: Any) -> list[Json | Exception]:
            outcomes = _outcomes("writes", len(writes), answer)
            for result, receipt in list(zip(results, answer["results"], strict=True)):
                result.settle(receipt["accepted"] is True)
            return outcomes

        path = f"/v1/agents/{agent['id']}/exchange"
        options = _options(bodies) | {"final": ITEM_FAULTS}
        _answer(writes, await self._http.json("POST", path, parse, body, **options))

    async def _send_writes(self, batch: list[_Write]) -> None:
        outcomes: list[Json | Exception]
        try:
            outcomes = await within_size_limit(self._post([write.body for write in batch]))
        except Exception as error:  # noqa: BLE001 - the writers raise it
            if len(batch) > 1 and not (isinstance(error, QuorateError) and error.transient):
                # One malformed write must not fail the others.
                await asyncio.gather(*(self._send_writes([write]) for write in batch))
                return
            outcomes = [error] * len(batch)
        _answer(batch, outcomes)

    async def _post(self, writes: list[Json]) -> list[Json | Exception]:
        options = _options(writes)
        if len(writes) == 1:
            path = f"/v1/tasks/{writes[0]['task']}/journal"
            return [await self._http.json("POST", path, _written, writes[0], **options)]

        parse = partial(_outcomes, "results", len(writes))
        body = {"writes": writes}
        return await self._http.json("POST", "/v1/tasks:journal", parse, body, **options)


def _answer(writes: list[_Write], outcomes: list[Json | Exception]) -> None:
    for write, outcome in zip(writes, outcomes, strict=True):
        if write.answer.cancelled():
            continue
        if isinstance(outcome, Exception):
            write.answer.set_exception(outcome)
        else:
            write.answer.set_result(outcome)


def _options(writes: list[Json]) -> Json:
    return {
        "timeout": 10,
        "wait": seconds_for_events(writes),
        "to_leader": True,
        "retries_busy": False,
    }


def seconds_for_events(bodies: list[Json]) -> int:
    return sum(len(body.get("events", ())) for body in bodies) // _EVENTS_PER_SECOND


def _written(answer: Any) -> Json:
    return shaped(journal_page(answer), suspended=bool)


def _outcomes(field: str, count: int, answer: Any) -> list[Json | Exception]:
    if len(answer[field]) != count:
        raise ValueError("each write has one outcome")
    return [
        from_problem(one["problem"]) if "problem" in one else _written(one["written"])
        for one in answer[field]
    ]
