"""Describes whatever a handler or a step has raised to the worker's core, as its `Raised`."""

import os
import traceback

from ._errors import Cancelled, PermanentError, StepFailed
from ._link import Json
from ._retry_later import RetryLater
from ._values import clip

# The API's limit on a reason.
_REASON_BYTES_MAX = 4096
# One frame, or the message of a cause, may take this much of the stack trace.
_ENTRY_BYTES_MAX = 512
_PACKAGE = os.path.dirname(__file__) + os.sep


def of_handler(error: BaseException, operation: int | None) -> Json:
    """`operation` is the one whose failure the handler passes on."""
    sole = sole_member(error)
    kind: object
    if operation is not None:
        kind = {"operation": operation}
    else:
        kind = "cancelled" if isinstance(sole, Cancelled) else _kind(sole)

    if isinstance(sole, RetryLater) and isinstance(kind, dict):
        return {
            "kind": kind,
            "summary": summarize(sole),
            "message": clip(sole.reason, _REASON_BYTES_MAX),
        }
    if _is_deliberate(error):
        # Programs parse this message, so it keeps its lines and gets nothing appended.
        details = "\n".join([summarize(error), *_entries(error)])
        return {"kind": kind, "summary": _headed(error, _message(error)), "details": details}

    summary = summarize(sole if isinstance(sole, StepFailed | Cancelled) else error)
    return {"kind": kind, "summary": summary, "trace": _entries(error)}


def of_step(error: BaseException) -> Json:
    if isinstance(error, RetryLater):
        return of_handler(error, None)
    return {
        "kind": _kind(sole_member(error)),
        "summary": summarize(error),
        "trace": _entries(error),
    }


def of_crash(error: BaseException) -> Json:
    """In a step, this fails the attempt instead of the step."""
    return {"kind": "crashed", "summary": summarize(error), "trace": _entries(error)}


def _kind(error: BaseException) -> object:
    # A subclass may have skipped the constructor.
    if isinstance(error, RetryLater) and hasattr(error, "delay"):
        return {"retry_later": round(error.delay * 1000)}
    if not isinstance(error, PermanentError | StepFailed | Cancelled):
        return "retryable"

    if isinstance(error, PermanentError) and error._is_about_input:
        return "bad_input"
    return "permanent" if ends_run(error) else "needs_repair"


def ends_run(error: BaseException) -> bool:
    """Whether an error ends a run although its handler pauses on failure."""
    sole = sole_member(error)
    if isinstance(sole, Cancelled):
        return True
    if isinstance(sole, StepFailed):
        return sole._cause is not None and ends_run(sole._cause)
    if not isinstance(sole, PermanentError):
        return False
    return _is_deliberate(sole) if sole._ends_run is None else sole._ends_run


def sole_member(error: BaseException) -> BaseException:
    """Looks through a task group with only one kind of end."""
    while isinstance(error, BaseExceptionGroup):
        if len(error.exceptions) > 1 and error.split(Cancelled)[1] is not None:
            break
        error = error.exceptions[0]
    return error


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
    return [line for entry in entries for line in clip(entry, _ENTRY_BYTES_MAX).splitlines()]
