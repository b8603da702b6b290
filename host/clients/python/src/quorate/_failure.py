"""Turns whatever a handler raised into the reason that the cluster stores."""

import os
import shlex
import traceback
from dataclasses import dataclass
from typing import Self

from ._errors import Cancelled, PermanentError, StepFailed
from ._retry_later import HandedOver, RetryLater
from ._values import clip

# The API's limit on a reason.
_REASON_BYTES_MAX = 4096
# One frame, or the message of a cause, may take this much of the stack trace.
_ENTRY_BYTES_MAX = 512
# In seconds. To a node, a delay of 0 ms means that the worker could not start the job.
_DELAY_MIN = 0.001
_OMITTED = "  ...\n"
_PACKAGE = os.path.dirname(__file__) + os.sep


@dataclass(frozen=True)
class Failure:
    """A failed attempt. A call's caller gets `summary`, and a task keeps `reason`.

    `details` is one line of summary and then the stack trace, and is usually the reason too.
    """

    summary: str
    reason: str
    details: str
    retry: bool = True
    # The delay and the reason of a `RetryLater`.
    deferral: tuple[float, str] | None = None
    # For the log. An exception does not leave a child process.
    error: BaseException | None = None
    # Whether the handler means to end the run. Any other failure without `retry` may pause it.
    ends_run: bool = False
    # Whether the run pauses even if other failures would not pause it.
    pauses_run: bool = False
    # Whether only an operator may end a pause, because resuming would repeat an effect.
    until_retry: bool = False

    @classmethod
    def of(cls, error: BaseException) -> Self:
        sole = _unwrapped(error)
        deferral = None
        if isinstance(sole, RetryLater) and hasattr(sole, "delay"):
            delay = 0 if isinstance(sole, HandedOver) else max(sole.delay, _DELAY_MIN)
            deferral = delay, clip(sole.reason, _REASON_BYTES_MAX)
        member = _sole_member(error)
        summary = summarize(member if isinstance(member, StepFailed | Cancelled) else error)
        if isinstance(sole, StepFailed) and sole._is_recorded:
            summary = _with_advice(summarize(sole), sole.name)
        reason = details = _with_trace(summary, _entries(error))
        if _is_deliberate(error):
            # Programs parse this message, so it keeps its lines and gets nothing appended.
            summary = reason = _headed(error, _message(error))

        return cls(
            summary,
            reason,
            details,
            retry=not is_final(error),
            deferral=deferral,
            error=error,
            ends_run=ends_run(error),
            pauses_run=isinstance(sole, PermanentError) and sole._pauses_run,
            until_retry=isinstance(sole, PermanentError) and sole._until_retry,
        )


def is_final(error: BaseException) -> bool:
    """Whether an error pauses or ends a run, instead of leading to another attempt."""
    # A step's failure that is left here is in the journal, so every attempt would raise it.
    return isinstance(_unwrapped(error), PermanentError | StepFailed | Cancelled)


def ends_run(error: BaseException) -> bool:
    """Whether an error ends a run although its handler pauses on failure."""
    sole = _unwrapped(error)
    if isinstance(sole, Cancelled):
        return True
    if isinstance(sole, StepFailed):
        return sole._cause is not None and ends_run(sole._cause)
    if not isinstance(sole, PermanentError):
        return False
    return _is_deliberate(sole) if sole._ends_run is None else sole._ends_run


def is_cancel(error: BaseException) -> bool:
    return isinstance(_sole_member(error), Cancelled)


def is_about_input(error: BaseException | None) -> bool:
    sole = error and _sole_member(error)
    return isinstance(sole, PermanentError) and sole._is_about_input


def _sole_member(error: BaseException) -> BaseException:
    """Looks through a task group with only one kind of end."""
    while isinstance(error, BaseExceptionGroup):
        if len(error.exceptions) > 1 and error.split(Cancelled)[1] is not None:
            break
        error = error.exceptions[0]
    return error


def _unwrapped(error: BaseException) -> BaseException:
    """Also looks through a failed step."""
    error = _sole_member(error)
    if isinstance(error, StepFailed) and error._original is not None and not error._is_recorded:
        return _unwrapped(error._original)
    return error


def _with_advice(summary: str, step: str) -> str:
    advice = (
        " (the workflow went on after this failure, so it is recorded and the step is not repeated;"
        f" to run it again, use `quorate task retry ID --from {shlex.quote(step)}`)"
    )
    return clip(summary, _REASON_BYTES_MAX // 4) + advice


def _is_deliberate(error: BaseException) -> bool:
    """Whether this is a final error that the program raised, and not this library."""
    if not isinstance(error, PermanentError | Cancelled):
        return False
    files = [frame.f_code.co_filename for frame, _ in traceback.walk_tb(error.__traceback__)]
    return bool(files) and not files[-1].startswith(_PACKAGE)


def summarize(error: BaseException) -> str:
    return _headed(error, " ".join(_message(error).splitlines()))


def _message(error: BaseException) -> str:
    try:
        return str(error)
    except BaseException:  # noqa: BLE001 - `__str__` is the handler's code
        return "<str() failed>"


def _headed(error: BaseException, message: str) -> str:
    return clip(f"{type(error).__name__}: {message}", _REASON_BYTES_MAX)


def _entries(error: BaseException) -> list[str]:
    """Formats the causes and the handler's frames, with the innermost frame last."""
    try:
        frames = error.__traceback__
        while frames and frames.tb_frame.f_code.co_filename.startswith(_PACKAGE):
            frames = frames.tb_next
        if frames is None:
            return []
        described = traceback.TracebackException(type(error), error, frames)
        entries, message = list(described.format()), list(described.format_exception_only())
    except BaseException:  # noqa: BLE001 - the exception's attributes are the handler's code
        return []
    if entries[-len(message) :] == message:
        del entries[-len(message) :]
    return [clip(entry, _ENTRY_BYTES_MAX).rstrip("\n") + "\n" for entry in entries]


def _with_trace(summary: str, entries: list[str]) -> str:
    """Drops the outer frames first. A long message leaves half of the space to the frames."""
    sizes = [len(entry.encode()) for entry in entries]
    size = sum(sizes)
    head = clip(summary, _REASON_BYTES_MAX - min(size, _REASON_BYTES_MAX // 2)) + "\n"
    space, first = _REASON_BYTES_MAX + 1 - len(head.encode()), 0
    while size + (len(_OMITTED) if first else 0) > space:
        size -= sizes[first]
        first += 1
    return "".join([head, _OMITTED if first else "", *entries[first:]]).removesuffix("\n")
