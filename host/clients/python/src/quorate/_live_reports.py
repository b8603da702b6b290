"""Sends the renewals, events, output and progress of a worker's jobs in shared requests."""

from collections.abc import Callable
from functools import partial
from typing import Any

from ._errors import QuorateError, from_problem
from ._merger import BatchRoute, Json, Merger
from ._transport import Transport
from ._values import shaped

_RENEWED = partial(shaped, term_ms=int)
_PUBLISHED = partial(shaped, next=int, stored_outside_steps=int)


class LiveReports:
    """A report that is alone takes its own route."""

    def __init__(self, http: Transport) -> None:
        self._http = http
        route = BatchRoute("/v1/tasks:report", "reports", _outcome, answers="results", is_live=True)
        # A renewal must not wait for the upload of a large chunk.
        self._renewals = Merger[Json](http, route)
        self._streams = Merger[Json](http, route)

    async def renew(self, task: str, token: int, timeout: float) -> None:
        await self._send(self._renewals, task, "renew", {"token": token}, _RENEWED, timeout)

    async def publish(self, task: str, body: Json, timeout: float, wait: int) -> Json:
        """Events for which a node needs `wait` further seconds would hold up a batch."""
        if wait:
            path = f"/v1/tasks/{task}/events"
            return await self._http.json("POST", path, _PUBLISHED, body, timeout=timeout, wait=wait)
        return await self._send(self._streams, task, "events", body, _PUBLISHED, timeout)

    async def output(self, task: str, body: Json, timeout: float) -> None:
        await self._send(self._streams, task, "output", body, None, timeout)

    async def call_output(self, call: str, body: Json, timeout: float) -> None:
        async def single(**options: Any) -> Json:
            await self._http.command("POST", f"/v1/calls/{call}/output", body, **options)
            return {}

        await self._streams.send(single, lambda: {"call": call, "reply": body}, timeout)

    async def progress(self, task: str, body: Json, timeout: float) -> None:
        await self._send(self._streams, task, "progress", body, None, timeout)

    async def _send(
        self,
        merger: Merger[Json],
        task: str,
        kind: str,
        body: Json,
        parse: Callable[[Any], Json] | None,
        timeout: float,
    ) -> Json:
        async def single(**options: Any) -> Json:
            path = f"/v1/tasks/{task}/{kind}"
            if parse:
                return await self._http.json("POST", path, parse, body, **options)
            await self._http.command("POST", path, body, **options)
            return {}

        return await merger.send(single, lambda: {"task": task, kind: body}, timeout)


def _outcome(result: Any) -> Json | QuorateError:
    return from_problem(result["problem"]) if "problem" in result else dict(result["accepted"])
