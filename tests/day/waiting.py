"""Turns a wait that never ends into a failure."""

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from .verdict import Violation


class Hang(Violation):
    """A wait has reached the hang limit."""


class Waits:
    def __init__(self, hang_limit: float) -> None:
        self._hang_limit = hang_limit

    @asynccontextmanager
    async def limit(self, what: str, planned_seconds: float = 0) -> AsyncIterator[None]:
        seconds = planned_seconds + self._hang_limit
        try:
            async with asyncio.timeout(seconds) as timeout:
                yield
        except TimeoutError:
            if timeout.expired():
                raise Hang(f"hung for {seconds:.0f} s, waiting for {what}") from None
            raise

    async def until(self, what: str, probe: Callable[[], object], interval: float = 0.5) -> None:
        """Repeats a probe, which may be asynchronous, until it is true. An error ends the wait."""
        async with self.limit(what):
            while True:
                result = probe()
                if inspect.isawaitable(result):
                    result = await result
                if result:
                    return

                await asyncio.sleep(interval)
