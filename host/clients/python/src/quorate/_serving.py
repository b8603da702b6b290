"""An external worker, from its start to the end of its drain."""

import asyncio
import itertools
import math
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from . import _loops, _metrics
from ._config import Config
from ._errors import QuorateError
from ._layer import Layer, Receiver, to_command
from ._link import Json
from ._native import NativeCore

# Seconds that cancelled handlers get to end once the worker has stopped, and between looks at them.
_UNWIND_WAIT = 1.0
_UNWIND_POLL = 0.01
# The seconds for which a handler that blocks the loop can delay the others' commands and jobs.
_STANDBY_INTERVAL = 0.1


class Service:
    """Any thread may call `give_way`, `stop` and `drain_left`. The rest belongs to the handlers' loop."""

    def __init__(
        self,
        config: Config,
        settings: Json,
        create: Callable[[Layer, Json], Receiver],
        drain_timeout: float,
        registered: threading.Event,
    ) -> None:
        self._drain_timeout = drain_timeout
        self._registered = registered
        self._stops = itertools.count(1)
        self._drain_deadline = math.inf
        self._core = NativeCore(config, settings, create, self._on_news)

    def give_way(self) -> None:
        """Starts the drain for newer code. This does not count as a `stop`."""
        self._limit_drain(self._drain_timeout)
        self._core.signal("give_way")

    def stop(self) -> None:
        """Starts the drain, or else cuts it short."""
        self._limit_drain(self._drain_timeout if next(self._stops) == 1 else 0)
        self._core.signal("drain")

    def _limit_drain(self, seconds: float) -> None:
        self._drain_deadline = min(self._drain_deadline, time.monotonic() + seconds)

    def drain_left(self) -> float:
        """The seconds that remain of the drain timeout."""
        return min(self._drain_deadline - time.monotonic(), self._drain_timeout)

    async def run(self, metrics: _metrics.MetricsSource, *, has_threads: bool) -> None:
        """A worker `has_threads` if some of its handlers can run without the loop."""
        ended = threading.Event()
        reporting = asyncio.create_task(_metrics.report(metrics, self._registered, self._report))
        try:
            with self._core:
                _loops.start_thread(lambda: self._stand_by(ended, takes_news=has_threads))
                await self._until_exit()
        finally:
            ended.set()
            reporting.cancel()
            await self._let_handlers_unwind()

    def _stand_by(self, ended: threading.Event, *, takes_news: bool) -> None:
        """Stands in for a blocked loop. A worker that takes no news gets no further work."""
        layer = self._core.layer
        while not ended.wait(_STANDBY_INTERVAL):
            with layer.lock:
                if takes_news:
                    layer.flush()
                elif layer.is_due:
                    layer.send_buffered()
            layer.write_log()

    async def _until_exit(self) -> None:
        try:
            await self._core.exited()
        except asyncio.CancelledError:
            # Deregistering hands the unfinished tasks to other agents at once.
            self.stop()
            self.stop()
            with suppress(QuorateError):
                await self._core.exited()
            raise

    async def _let_handlers_unwind(self) -> None:
        layer = self._core.layer
        deadline = time.monotonic() + _UNWIND_WAIT
        while layer.jobs and time.monotonic() < deadline:
            await asyncio.sleep(_UNWIND_POLL)

        # These have ignored their cancellation.
        layer.stop_jobs()

    def _on_news(self, news: Json) -> None:
        if news["type"] == "registered":
            self._registered.set()

    def _report(self, metrics: _metrics.Metrics) -> None:
        layer = self._core.layer
        with layer.lock:
            layer.add(0, to_command({"metrics": metrics}))
            layer.commit()
