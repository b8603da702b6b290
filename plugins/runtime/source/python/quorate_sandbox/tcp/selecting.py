"""Stands in for `select.select` and `select.poll`, on which `selectors` builds."""

import errno
import os
import select
import time
from collections.abc import Iterable, Mapping
from typing import Any

from quorate_runtime.event_loop import ready_among

from ..waits import deadline_in
from .connection import descriptors, system_error
from .waiting import await_any

_ALL_EVENTS = select.POLLIN | select.POLLPRI | select.POLLOUT


def select_among(
    readers: Iterable[Any],
    writers: Iterable[Any],
    exceptional: Iterable[Any],
    timeout: float | None = None,
    /,
) -> tuple[list[Any], list[Any], list[Any]]:
    if timeout is not None and timeout < 0:
        raise ValueError("timeout must be non-negative")

    files = {
        select.POLLIN: list(readers),
        select.POLLOUT: list(writers),
        select.POLLPRI: list(exceptional),
    }
    wanted: dict[int, int] = {}
    for event, listed in files.items():
        for descriptor in map(_descriptor_of, listed):
            wanted[descriptor] = wanted.get(descriptor, 0) | event

    ready = _await_events(wanted, timeout)
    if select.POLLNVAL in ready.values():
        raise system_error(errno.EBADF)

    def having(event: int) -> list[Any]:
        return [file for file in files[event] if ready.get(_descriptor_of(file), 0) & event]

    return having(select.POLLIN), having(select.POLLOUT), []


class Poll:
    def __init__(self) -> None:
        self._wanted: dict[int, int] = {}

    def register(self, file: Any, events: int = _ALL_EVENTS, /) -> None:
        self._wanted[_descriptor_of(file)] = events

    def modify(self, file: Any, events: int, /) -> None:
        if _descriptor_of(file) not in self._wanted:
            raise system_error(errno.ENOENT)
        self.register(file, events)

    def unregister(self, file: Any, /) -> None:
        del self._wanted[_descriptor_of(file)]

    def poll(self, milliseconds: float | None = None, /) -> list[tuple[int, int]]:
        timeout = None if milliseconds is None or milliseconds < 0 else milliseconds / 1000
        return list(_await_events(self._wanted, timeout).items())


def _descriptor_of(file: Any) -> int:
    if not (isinstance(file, int) or hasattr(file, "fileno")):
        raise TypeError("argument must be an int, or have a fileno() method.")

    descriptor: int = file if isinstance(file, int) else file.fileno()
    if descriptor < 0:
        raise ValueError(f"file descriptor cannot be a negative integer ({descriptor})")
    return descriptor


def _await_events(wanted: Mapping[int, int], timeout: float | None) -> dict[int, int]:
    """Returns the events of each descriptor that has any. A failure counts as ready."""
    ready = {}
    sources = []
    for descriptor, events in wanted.items():
        if not (connection := descriptors.get(descriptor)):
            if found := _events_of_file(descriptor, events):
                ready[descriptor] = found
            continue

        if events & select.POLLIN:
            sources.append((connection, select.POLLIN, connection.readable()))
        if events & select.POLLOUT:
            sources.append((connection, select.POLLOUT, connection.writable()))

    pollables = [pollable for _, _, pollable in sources]
    if not (ready or timeout == 0):
        if sources or timeout is None:
            await_any([source[0] for source in sources], pollables, deadline_in(timeout))
        else:
            time.sleep(timeout)

    for index in ready_among(pollables, 0) if pollables else ():
        connection, event, _ = sources[index]
        ready[connection.descriptor] = ready.get(connection.descriptor, 0) | event
    return ready


def _events_of_file(descriptor: int, events: int) -> int:
    """No file or standard stream of the sandbox ever blocks."""
    try:
        os.fstat(descriptor)
    except OSError:
        return select.POLLNVAL
    return events & (select.POLLIN | select.POLLOUT)
