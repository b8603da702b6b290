"""One time limit for all requests of an operation."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from ._errors import QuorateError, TimedOutError

# Seconds that a request always gets, so that a `timeout` of 0 means one try without waiting.
_REQUEST_MIN = 2.0
_SECOND_CANCEL = 0.1


class Deadline:
    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._due = time.monotonic() + timeout

    @property
    def left(self) -> float:
        return max(self._due - time.monotonic(), 0)

    @property
    def for_request(self) -> float:
        return max(self.left, _REQUEST_MIN)

    @property
    def retry_until(self) -> float:
        """The end of the retries of a request that starts now."""
        return time.monotonic() + self.for_request

    @asynccontextmanager
    async def limit(self, what: str, *, slack: float = 0) -> AsyncIterator[None]:
        """`slack` is for the answer of a node that holds the request until the deadline."""
        seconds = self.for_request + slack
        try:
            # aiohttp swallows a cancellation that coincides with its own timeout, so a second follows.
            async with asyncio.timeout(seconds + _SECOND_CANCEL), asyncio.timeout(seconds):
                yield
        except QuorateError:
            raise
        except TimeoutError:
            detail = f"no node has answered {what} within {self._timeout:g} s"
            raise TimedOutError(detail, "timeout") from None
