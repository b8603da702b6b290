"""Describes an exception so that a model can repair its code."""

import sys
import traceback
from types import FrameType
from typing import Any, NamedTuple

from .program import FILE

_MESSAGE_CHARACTERS_MAX = 4096


class ToolError(Exception):
    """A tool has failed for good, or its call was not approved."""


class Failure(NamedTuple):
    type: str
    message: str
    line: int | None

    def to_json(self) -> dict[str, object]:
        message = self.message[:_MESSAGE_CHARACTERS_MAX]
        return {"type": self.type, "message": message, "line": self.line}


def current_line() -> int | None:
    """The line of the code that is running, or that has called the running library."""
    frame: FrameType | None = sys._getframe(1)
    while frame and frame.f_code.co_filename != FILE:
        frame = frame.f_back
    return frame.f_lineno if frame else None


def waiting_line(coroutine: Any) -> int | None:
    """The innermost line of the code at which a coroutine is suspended."""
    line = None
    while frame := getattr(coroutine, "cr_frame", None):
        if frame.f_code.co_filename == FILE:
            line = frame.f_lineno
        coroutine = coroutine.cr_await
    return line


def describe(error: BaseException, tools: list[str]) -> Failure:
    line = _raising_line(error)

    # A `TaskGroup` wraps the error of its task.
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
        line = _raising_line(error) or line

    if isinstance(error, MemoryError):
        return Failure("LimitError", "the code needed more memory than the limit of 128 MiB", line)
    if isinstance(error, RecursionError):
        limit = f"the limit of {sys.getrecursionlimit()} levels"
        return Failure("LimitError", f"the code nested calls deeper than {limit}", line)

    kind = type(error).__name__
    if isinstance(error, SyntaxError) and error.filename == FILE:
        return Failure(kind, error.msg, error.lineno)

    message = _text_of(error)
    if isinstance(error, NameError):
        message += f"; the tools are: {', '.join(tools)}" if tools else "; the code has no tools"
    elif isinstance(error, TypeError | AttributeError) and _mentions_coroutine(message):
        message += "; add `await` before the call that has returned the coroutine"
    return Failure(kind, message, line)


def _mentions_coroutine(message: str) -> bool:
    """False if the message already has the advice."""
    return "coroutine" in message and "`await`" not in message


def _raising_line(error: BaseException) -> int | None:
    frames = traceback.walk_tb(error.__traceback__)
    lines = [line for frame, line in frames if frame.f_code.co_filename == FILE]
    return lines[-1] if lines else None


def _text_of(error: BaseException) -> str:
    try:
        return str(error)
    except Exception:  # noqa: BLE001 - the code may have defined `__str__`
        return "its message cannot be shown"
