"""The options of an agent's steps."""

from typing import TypedDict

from .._durations import Duration


class StepOptions(TypedDict, total=False):
    """The options of `job.step`."""

    retries: int
    backoff: Duration
    timeout: Duration | None
    interruptible: bool
