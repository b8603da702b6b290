"""Renews the leases of a worker's tasks."""

import asyncio
import contextvars
import logging
import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TypeVar

from ._drain import TaskGate
from ._errors import ConflictError, NotFoundError, QuorateError
from ._live_reports import LiveReports
from ._pacing import tick
from ._stalls import Stalls

T = TypeVar("T")

log = logging.getLogger("quorate")

# The most seconds between renewals, which also reveal a cancellation.
_INTERVAL_MAX = 1.0
# Seconds for which the answer to a report may arrive after the refusal that the report has caused.
_REPORT_WAIT = 1.0


@dataclass(eq=False, slots=True)
class Renewal:
    """One lease. Times are by `time.monotonic`, and `term` is in seconds."""

    id: str
    token: int
    term: float
    gate: TaskGate
    lost: Callable[[], None]
    granted_at: float
    first_due: float
    task: asyncio.Task[None] | None = None
    # Whether a request that ends the lease is in flight, such as the task's completion.
    is_reporting: bool = False

    async def report(self, request: Awaitable[T]) -> T:
        self.is_reporting = True
        try:
            return await request
        finally:
            self.is_reporting = False


class Renewals:
    """Most tasks end before their first renewal, so until then they only share a timer."""

    def __init__(self, live: LiveReports, stalls: Stalls) -> None:
        self._live = live
        self._stalls = stalls
        # By the time of the first renewal. Each key has a timer, which removes it.
        self._new: dict[float, set[Renewal]] = {}

    def start(
        self, id: str, token: int, term: float, gate: TaskGate, lost: Callable[[], None]
    ) -> Renewal:
        """Renews a lease until `stop`. Calls `lost` if the cluster refuses that."""
        now = time.monotonic()
        period = _interval(term) / 2
        first_due = (math.floor(now / period) + 2) * period
        if first_due not in self._new:
            self._new[first_due] = set()
            asyncio.get_running_loop().call_later(
                first_due - now, self._on_due, first_due, context=contextvars.Context()
            )

        renewal = Renewal(id, token, term, gate, lost, now, first_due)
        self._new[first_due].add(renewal)
        return renewal

    def stop(self, renewal: Renewal) -> None:
        if renewal.task:
            renewal.task.cancel()
            renewal.task = None
        elif waiting := self._new.get(renewal.first_due):
            waiting.discard(renewal)

    def _on_due(self, first_due: float) -> None:
        for renewal in self._new.pop(first_due):
            renewal.task = asyncio.create_task(self._renew(renewal))

    async def _renew(self, renewal: Renewal) -> None:
        id = renewal.id
        interval = _interval(renewal.term)
        renewed = renewal.granted_at

        while True:
            started = time.monotonic()
            try:
                await self._live.renew(id, renewal.token, timeout=renewal.term / 3)
                renewed = started
            except (NotFoundError, ConflictError) as error:
                return await self._on_refused(renewal, error, renewed)
            except QuorateError as error:
                if not self._stalls.since(started):
                    log.warning("cannot renew the lease of task %s: %s", id, error)

            if time.monotonic() < started + interval:
                await tick(interval)

    async def _on_refused(self, renewal: Renewal, error: QuorateError, renewed: float) -> None:
        """The worker may have ended the lease itself, with a request that crossed the renewal."""
        id = renewal.id
        if renewal.is_reporting:
            # The answer to the report says whether it was in time, and ends the job.
            await asyncio.sleep(_REPORT_WAIT)
            log.info("the cluster has not confirmed the outcome of task %s", id)
        elif renewal.gate.is_suspending:
            log.debug("task %s is suspending, and needs no further renewal", id)
        elif self._stalls.since(renewed):
            log.warning("the lease of task %s ended while the worker was blocked", id)
        else:
            log.info("the lease of task %s has ended: %s", id, error)
        renewal.lost()


def _interval(term: float) -> float:
    return min(term / 3, _INTERVAL_MAX)
