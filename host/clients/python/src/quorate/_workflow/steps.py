"""Runs a step's function, with the step's own retries."""

import json
import logging
from collections.abc import Callable, Iterator, Sequence

from .._durations import Duration, invalid, milliseconds
from .._errors import PermanentError, StepFailed
from .._failure import summarize
from .._job import RetryLater
from .._values import to_json
from . import dual
from .journal import Journal

log = logging.getLogger("quorate")

# Seconds up to which the pause doubles, as it does between a task's attempts.
_BACKOFF_MAX = 30.0


def pauses(function: object, retries: int, backoff: Duration) -> Iterator[float]:
    """Checks a step's arguments, and returns the seconds to pause before each retry."""
    if not callable(function):
        raise invalid("function", "a function, followed by its arguments", function)
    if not isinstance(retries, int) or retries < 0:
        raise invalid("retries", "an integer of at least 0", retries)
    first = (milliseconds("backoff", backoff) or 0) / 1000
    return (max(first, min(first * 2 ** min(n, 32), _BACKOFF_MAX)) for n in range(retries))


async def run(
    name: str,
    function: Callable[..., object],
    args: Sequence[object],
    pauses: Iterator[float],
    journal: Journal,
) -> bytes | StepFailed:
    """Returns the result as JSON, or the failure."""
    while True:
        try:
            return _encode(await dual.call(function, *args))
        except Exception as error:  # noqa: BLE001 - the handler gets it as the cause
            if isinstance(error, PermanentError | RetryLater) or (pause := next(pauses, -1)) < 0:
                return StepFailed._of(name, summarize(error), error)
            log.info("retrying step %r of task %s: %s", name, journal.task, summarize(error))
        await dual.pause(pause, journal.stopped)
        journal.check()


def decode(name: str, recorded: bytes) -> object:
    """A worker that uses the HTTP protocol may have recorded any bytes."""
    try:
        return json.loads(recorded)
    except ValueError as error:
        raise PermanentError(f"the recorded result of the step {name!r} is not JSON") from error


def _encode(value: object) -> bytes:
    try:
        return to_json(value, separators=(",", ":")).encode()
    except (TypeError, ValueError, RecursionError) as error:
        raise PermanentError(f"its result cannot be stored: {error}") from None
