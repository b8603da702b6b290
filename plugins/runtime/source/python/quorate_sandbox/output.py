"""Sends what the program prints or logs to the deployment's log, with its level and its job."""

import io
import logging
import sys
from contextvars import ContextVar
from typing import Any

from wit_world.imports import core

from .waits import JobState, current_job

# A longer line is logged in parts.
_LINE_BYTES_MAX = 64 << 10

# That of the record which a handler of `logging` is writing.
_level: ContextVar[Any] = ContextVar("quorate_level", default=None)


class _Lines(io.RawIOBase):
    def __init__(self, stream: Any, level: Any) -> None:
        self.name = stream.name
        self._descriptor: int = stream.fileno()
        self._level = level
        # The start of each job's next line.
        self._unfinished: dict[JobState, bytes] = {}

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def write(self, data: Any) -> int:
        job = current_job.get()
        data = bytes(data)
        *lines, rest = (self._unfinished.pop(job, b"") + data).split(b"\n")

        if len(rest) > _LINE_BYTES_MAX:
            lines.append(rest)
        elif rest:
            self._unfinished[job] = rest
        for line in lines:
            core.log(_level.get() or self._level, job.id, line.decode(errors="replace"))
        return len(data)

    def finish(self, job: JobState) -> None:
        if rest := self._unfinished.pop(job, None):
            core.log(self._level, job.id, rest.decode(errors="replace"))


_streams: list[_Lines] = []


def start() -> None:
    sys.stdout = _replacement(sys.stdout, core.Level.INFO)
    sys.stderr = _replacement(sys.stderr, core.Level.WARN)

    # The program's own handlers and formats stay in charge of what is written.
    handle = logging.Handler.handle

    def handle_with_level(handler: logging.Handler, record: logging.LogRecord) -> bool:
        outer = _level.set(_level_of(record))
        try:
            return handle(handler, record)
        finally:
            _level.reset(outer)

    handler_class: Any = logging.Handler
    handler_class.handle = handle_with_level


def finish(job: JobState) -> None:
    """Logs what the job has written after its last newline."""
    for stream in _streams:
        stream.finish(job)


def _replacement(stream: Any, level: Any) -> io.TextIOWrapper:
    lines: Any = _Lines(stream, level)
    _streams.append(lines)
    return io.TextIOWrapper(lines, "utf-8", stream.errors, write_through=True)


def _level_of(record: logging.LogRecord) -> Any:
    if record.levelno >= logging.ERROR:
        return core.Level.ERROR
    if record.levelno >= logging.WARNING:
        return core.Level.WARN
    return core.Level.INFO if record.levelno >= logging.INFO else core.Level.DEBUG
