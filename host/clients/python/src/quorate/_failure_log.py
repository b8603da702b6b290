"""Logs each failure with its stack once, so that ten minutes of retries do not flood the log."""

import logging
import threading
import time

from ._errors import Cancelled
from ._failure import Failure

log = logging.getLogger("quorate")

# Seconds between the one-line reminders of a failure that repeats.
_REMINDER_INTERVAL = 60.0
# The failures that are remembered. Beyond that, the oldest gets its stack again.
_FAILURES_MAX = 16_384


class FailureLog:
    """Any thread may call the methods."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        # When each failure was last logged, by `time.monotonic`.
        self._logged_at: dict[tuple[str, str, str], float] = {}

    def on_job_failed(self, id: str, failure: Failure) -> None:
        if isinstance(failure.error, Cancelled):
            log.info("job %s ended: %s", id, failure.error)
        elif failure.retry:
            self._log_unless_repeated(f"job {id} failed", failure)
        else:
            _log(f"job {id} failed", failure)

    def on_paused(self, id: str, failure: Failure) -> None:
        _log(f"job {id} failed, and its run is paused", failure)

    def on_step_failed(self, id: str, step: str, failure: Failure) -> None:
        self._log_unless_repeated(f"step {step!r} of job {id} failed", failure)

    def _log_unless_repeated(self, heading: str, failure: Failure) -> None:
        # A message often has a time or a request's id, so only the class and the place count.
        error_class = failure.summary.partition(":")[0]
        frames = [line for line in failure.details.splitlines() if line.startswith("  File ")]
        key = heading, error_class, frames[-1] if frames else ""

        now = time.monotonic()
        with self._lock:
            logged_at = self._logged_at.get(key)
            if logged_at is not None and now < logged_at + _REMINDER_INTERVAL:
                return
            self._logged_at[key] = now
            if len(self._logged_at) > _FAILURES_MAX:
                del self._logged_at[next(iter(self._logged_at))]

        if logged_at is None:
            _log(heading, failure)
        else:
            log.warning("%s again: %s", heading, failure.summary)


def _log(heading: str, failure: Failure) -> None:
    if failure.error is None:
        log.warning("%s: %s", heading, failure.details)
    else:
        log.warning("%s", heading, exc_info=failure.error)
