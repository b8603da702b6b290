"""The exception with which a handler postpones its job."""

from ._durations import Duration, invalid, seconds

_DELAY_MAX = 30 * 24 * 3600


class RetryLater(Exception):
    """Raise this in a handler to run the job again after `delay`, which may be up to 30 days.

    The slot is freed, no attempt is used up, and the worker is not blamed. The deadline of the
    task or call still applies.
    """

    def __init__(self, delay: Duration, reason: str = "") -> None:
        super().__init__(delay, reason)
        self.delay = seconds("delay", delay)
        self.reason = str(reason)
        if not 0 <= self.delay <= _DELAY_MAX:
            raise invalid("delay", "from 0 to 30 days", delay)

    def __str__(self) -> str:
        return f"retry in {self.delay:g} s" + (f": {self.reason}" if self.reason else "")
