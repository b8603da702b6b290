"""Receives a worker's jobs: pushed down an exchange's open response, or as a poll's answer."""

import json
import logging
import time
from collections.abc import Callable
from contextlib import aclosing
from functools import partial
from typing import Any

import aiohttp

from . import _sse
from ._errors import QuorateError, UnavailableError
from ._transport import NETWORK_ERRORS, Transport, parsed
from ._values import shaped
from ._workflows import journal_page

Json = dict[str, Any]

log = logging.getLogger("quorate")

# Seconds for which a response stays open after its first job. A proxy that buffers delays jobs by
# that much, so the period is shorter until the path is known to stream.
_PROBE_PERIOD = 0.1
_PERIOD = 0.5
# A shorter response says nothing about buffering.
_CONCLUSIVE_PERIOD = 0.05
# Seconds of plain polling after a buffered response. Each one in a row quadruples them.
_POLLING_MIN = 1.0
_POLLING_MAX = 600.0


class PushPeriod:
    """Chooses how long a response stays open, from how the earlier ones arrived."""

    def __init__(self) -> None:
        self._period = _PROBE_PERIOD
        self._next_polling = _POLLING_MIN
        self._polls_until = 0.0

    def at(self, now: float) -> float:
        """Returns 0 for a plain poll."""
        return self._period if now >= self._polls_until else 0

    def on_end(self, sent_over: float, received_over: float, now: float) -> None:
        """Takes the seconds from the first job to the end, at the node and here."""
        if sent_over < _CONCLUSIVE_PERIOD:
            return

        if received_over >= sent_over / 4:
            self._period = _PERIOD
            self._next_polling = _POLLING_MIN
        else:
            log.debug("a response was buffered; polling for %g s", self._next_polling)
            self._period = _PROBE_PERIOD
            self._polls_until = now + self._next_polling
            self._next_polling = min(4 * self._next_polling, _POLLING_MAX)


class Withdrawn(Exception):
    """An exchange was not sent, or not repeated, because the worker no longer wants its work."""


class Receiver:
    def __init__(self, http: Transport) -> None:
        self._http = http
        self._period = PushPeriod()

    async def exchange(
        self,
        path: str,
        body: Json,
        accept: Callable[[Json], None],
        is_wanted: Callable[[], bool] = lambda: True,
    ) -> None:
        """Calls `accept` for each batch of work."""

        def wanted_body() -> Json:
            if not is_wanted():
                raise Withdrawn
            return body

        period = self._period.at(time.monotonic())
        await self._http.post(
            path,
            wanted_body,
            partial(self._read, accept),
            headers={"quorate-push-ms": str(round(period * 1000))} if period else None,
            wait=body["wait_ms"] / 1000,
            linger=period,
            timeout=5,
        )

    async def _read(
        self, accept: Callable[[Json], None], node: int, response: aiohttp.ClientResponse
    ) -> None:
        if response.content_type != _sse.CONTENT_TYPE:
            body = await response.read()
            accept(parsed(response.status, body, lambda data: _work(json.loads(data))))
            return

        first_work: float | None = None
        try:
            async with response, aclosing(_sse.split(response.content)) as events:
                async for event in events:
                    now = time.monotonic()
                    match _sse.parse(event, _work_or_end):
                        case dict() as work:
                            first_work = first_work or now
                            accept(work)
                        case float() as sent_over if first_work:
                            self._period.on_end(sent_over, now - first_work, now)
        except (QuorateError, *NETWORK_ERRORS) as error:
            # Raising would repeat the request with an outdated `holding`. If the error lasts, the
            # next exchange gets it too.
            log.debug("the stream of work broke: %r", error)
            self._http.leave(node)

        if first_work is None:
            raise UnavailableError("the stream of work ended before its first job", "unavailable")


def _work_or_end(name: str, _: str, data: Any) -> Json | float | None:
    if name == "work":
        return _work(data)
    return float(data["open_ms"]) / 1000 if name == "end" else None


def _work(answer: Any) -> Json:
    work = shaped(answer, leases=list, calls=list, cancelled=list)
    for grant in work["leases"]:
        shaped(grant["lease"], task=str, token=int, term_ms=int, attempt=int)
        shaped(grant["spec"], input=dict, content_type=str)
        if grant.get("journal") is not None:
            journal_page({"entries": grant["journal"], "more": False})
    for call in work["calls"]:
        shaped(call, id=str, input=dict, reply=bool, deadline_ms=int, attempt=int, trace=str)
    if not all(isinstance(id, str) for id in work["cancelled"]):
        raise TypeError("a call's id is a string")
    return work
