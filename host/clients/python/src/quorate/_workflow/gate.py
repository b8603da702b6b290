"""The way in which a worker follows a workflow's steps, and stops it between two of them."""

from typing import Protocol

from .._failure import Failure


class Gate(Protocol):
    """Any thread may call the methods."""

    def on_step(self, seconds: float) -> None:
        """Reports how long a step has taken, or has been running."""

    def on_step_failed(self, step: str, failure: Failure) -> None:
        """Reports each failed try."""

    def on_result_waiting(self, is_waiting: bool) -> None:
        """Reports each refusal while a step's result waits for space, and the end of the wait."""

    def on_suspending(self, is_suspending: bool) -> None:
        """Reports that a write may end the lease, and later that it has not done so."""

    def is_closed(self) -> bool:
        """Whether the next step has to be left to another worker."""


class OpenGate:
    """For a run that no worker serves."""

    def on_step(self, seconds: float) -> None:
        pass

    def on_step_failed(self, step: str, failure: Failure) -> None:
        pass

    def on_result_waiting(self, is_waiting: bool) -> None:
        pass

    def on_suspending(self, is_suspending: bool) -> None:
        pass

    def is_closed(self) -> bool:
        return False
