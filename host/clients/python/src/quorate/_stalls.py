"""Notices when the worker itself stands still, so that the log does not blame a node."""

import asyncio
import logging
import math
import time
from collections.abc import Iterator
from contextlib import contextmanager

from . import _handover, _loops

log = logging.getLogger("quorate")

# Also the longest that a blocking handler can delay another handler's step or result.
_TICK = 0.1
# A pause is a stall from this many seconds, or from a third of the shortest lease.
_STALL = 2.0


class Stalls:
    def __init__(self, handler_loop: asyncio.AbstractEventLoop) -> None:
        self._handler_loop = handler_loop
        self._ticked = time.monotonic()
        self._stall_ended = -math.inf
        # The id and lease term of each running job.
        self._running: dict[object, tuple[str, float]] = {}
        self._probing = False

    @contextmanager
    def watching(self, id: str, term: float = math.inf) -> Iterator[None]:
        key = object()
        self._running[key] = id, term
        try:
            yield
        finally:
            self._check()  # while the job that may have caused a stall is still listed
            del self._running[key]

    def since(self, start: float) -> bool:
        """Whether the worker has stalled since `start`, which explains a timeout."""
        self._check()
        return self._stall_ended > start

    async def run(self) -> None:
        with _handover.between(asyncio.get_running_loop(), self._handler_loop):
            while True:
                await asyncio.sleep(_TICK)
                self._check()
                if self._running and not self._probing:
                    self._probe()

    def _jobs(self) -> str:
        return ", ".join(id for id, _ in self._running.values()) or "none"

    def _threshold(self) -> float:
        return min([_STALL, *(term / 3 for _, term in self._running.values())])

    def _check(self) -> None:
        now = time.monotonic()
        pause, self._ticked = now - self._ticked, now
        if pause > 2 * _TICK and pause > self._threshold():
            self._stall_ended = now
            log.warning(
                "the worker was blocked for %.1f s and could not renew leases (running jobs: %s);"
                " if a handler holds the GIL, use `process=True`, or raise the task's"
                " `heartbeat_timeout`",
                pause,
                self._jobs(),
            )

    def _probe(self) -> None:
        """Measures how long the handlers' loop takes to run a callback."""
        sent, jobs, threshold = time.monotonic(), self._jobs(), max(self._threshold(), 1)
        loop = asyncio.get_running_loop()

        def answered() -> None:
            self._probing = False
            if not self.since(sent) and (pause := time.monotonic() - sent) > threshold:
                log.warning(
                    "the event loop was blocked for %.1f s (running jobs: %s); their leases were"
                    " renewed, so `heartbeat_timeout` can stay, but every `async` handler had to"
                    " wait: move blocking code to a `def` handler",
                    pause,
                    jobs,
                )

        self._probing = True
        _loops.post(self._handler_loop, lambda: _loops.post(loop, answered))
