"""Decides how long a workflow waits in its slot at a full queue, cap or disk."""

import asyncio
import logging
import random
import time

from .._retry_later import RetryLater
from .link import NoSpace

log = logging.getLogger("quorate")

# Seconds for which a refused write is repeated before its task is deferred.
_WAIT_IN_SLOT = 1.0
# Seconds between repeats.
_PAUSE_MIN = 0.1
_PAUSE_MAX = 4.0
# The seconds of a deferral, which double with each one in a row.
_DELAY_MIN = 0.5
_DELAY_MAX = 8.0


class SpaceWait:
    """One write's wait. `deferrals` counts those of its task that came directly before."""

    def __init__(self, task: str, deferrals: int) -> None:
        self._task = task
        self._deferrals = deferrals
        self._started = time.monotonic()
        self._pause = _PAUSE_MIN

    def deferral(self, refusal: NoSpace) -> RetryLater | None:
        # If every attempt waited, enough deferred tasks would take up all slots again.
        if not self._deferrals and time.monotonic() - self._started < _WAIT_IN_SLOT:
            return None

        delay = min(_DELAY_MIN * 2 ** min(self._deferrals, 16), _DELAY_MAX)
        return RetryLater(delay * random.uniform(0.5, 1), str(refusal))

    async def pause(self, refusal: NoSpace) -> None:
        if self._pause < _PAUSE_MAX <= 2 * self._pause:
            log.warning("task %s keeps its slot until it can write: %s", self._task, refusal)

        await asyncio.sleep(self._pause * random.uniform(0.5, 1))
        self._pause = min(2 * self._pause, _PAUSE_MAX)
