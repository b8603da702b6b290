"""All that handlers need from the place where they run: an external worker, its child, or a sandbox."""

import threading
from collections.abc import Callable
from typing import Any, Protocol

from . import _loops

Json = dict[str, Any]


class Link(Protocol):
    """Carries batches to and from a worker's core. The crate `quorate-bridge` specifies them.

    A batch is a JSON array of messages, and the bytes that they refer to. Neither method waits for
    the cluster. The link's owner calls `Layer.pump` when news arrives by itself.
    """

    def send(self, messages: str, data: bytes, /) -> None: ...

    def receive(self) -> tuple[str, bytes] | None: ...


class Leash(Protocol):
    """Tells when nothing waits for a step's thread any more."""

    @property
    def timeout(self) -> float | None:
        """The seconds after the thread's start at which it is left behind."""

    def is_left_behind(self) -> bool: ...

    def postpone(self, seconds: float) -> None:
        """Takes time for which the thread could not run off its timeout."""


class Platform:
    """The system's threads. The sandbox has a subclass."""

    # Seconds after which a thread that waits fetches the news itself, in case the loop is blocked.
    block_max: float | None = 0.05

    def start_thread(self, target: Callable[[], object], leash: Leash | None = None) -> None:
        """The thread gets a copy of the caller's context. Only that of a step has a `leash`."""
        _loops.start_thread(target)

    def cancel_event(self) -> threading.Event:
        """Returns the event for which `job.wait_cancelled` waits."""
        return threading.Event()

    def redact(self, cause: str) -> str | None:
        """Returns the description of an error as the journal will have it, if that differs."""
        return None
