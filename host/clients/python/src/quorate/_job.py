"""A handler's argument, and the exception with which it postpones its job."""

import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from ._durations import Duration, invalid, number, seconds
from ._values import Payload, clip

_NOTE_BYTES_MAX = 256
_DELAY_MAX = 30 * 24 * 3600


@dataclass(frozen=True)
class Job(Payload):
    """A handler's argument: the input of a task, call or broadcast, and facts about the attempt.

    `token` is a task's fencing token, and `None` for a call. `swarm` is set for a broadcast.
    """

    id: str
    capability: str
    content_type: str
    attempt: int
    traceparent: str | None
    token: int | None = None
    labels: dict[str, str] = field(default_factory=dict)
    swarm: str | None = None
    _cancelled: threading.Event = field(default_factory=threading.Event, repr=False)
    # Takes parts per million and a note.
    _report: Callable[[int, str], None] | None = field(default=None, repr=False, compare=False)

    @property
    def cancelled(self) -> bool:
        """Whether the outcome is no longer wanted. A long blocking handler should check this."""
        return self._cancelled.is_set()

    def wait_cancelled(self, timeout: Duration | None = None) -> bool:
        """Blocks until the job is cancelled or `timeout` passes. Returns `cancelled`."""
        if timeout is None:
            return self._cancelled.wait()
        return self._cancelled.wait(min(seconds("timeout", timeout), threading.TIMEOUT_MAX))

    def progress(self, done: float, note: str = "") -> None:
        """Reports a task's progress: `done` from 0 to 1, and a note of up to 256 bytes.

        Returns at once, on any thread, and never fails for the network. The worker sends the
        latest value in the background, at most five times a second. A call ignores it.
        """
        if not 0 <= number(done) <= 1:
            raise invalid("done", "a number from 0 to 1", done)
        if not isinstance(note, str):
            raise invalid("note", "a string", note)
        if self._report:
            self._report(round(number(done) * 1_000_000), clip(note, _NOTE_BYTES_MAX))


class RetryLater(Exception):
    """Raise this in a handler to run the job again after `delay`, which may be up to 30 days.

    The slot is freed, no attempt is used up, and the worker is not blamed. The deadline of the
    task or call still applies. Below feature level 18, the attempt fails like any other.
    """

    def __init__(self, delay: Duration, reason: str = "") -> None:
        super().__init__(delay, reason)
        self.delay = seconds("delay", delay)
        self.reason = str(reason)
        if not 0 <= self.delay <= _DELAY_MAX:
            raise invalid("delay", "from 0 to 30 days", delay)

    def __str__(self) -> str:
        return f"retry in {self.delay:g} s" + (f": {self.reason}" if self.reason else "")


Handler = Callable[[Job], object]
