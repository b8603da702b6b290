"""Repeats a worker's requests for as long as the cluster is unavailable."""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

from ._errors import QuorateError

T = TypeVar("T")

log = logging.getLogger("quorate")

_RETRY_PAUSE = 0.25


async def persist(
    action: str,
    request: Callable[[], Awaitable[T]],
    stalled_since: Callable[[float], bool] = lambda _: False,
) -> T:
    """Repeats a request until a node gives a final answer."""
    while True:
        started = time.monotonic()
        try:
            return await request()
        except QuorateError as error:
            if not error.transient:
                raise
            if not stalled_since(started):
                log.warning("cannot %s yet: %s", action, error)
            await asyncio.sleep(_RETRY_PAUSE)


async def within_size_limit(request: Awaitable[T]) -> T:
    """Makes a proxy's 413 final, because repeating the request would hold the task for ever."""
    try:
        return await request
    except QuorateError as error:
        if error.status == 413:
            raise QuorateError(str(error), "too-large", 413) from None
        raise
