"""Tells the core which failures the handler has not seen, so that the next attempt repeats them.

A recorded failure that leaves the handler would pause its run until an operator steps in.
"""

import asyncio
from collections.abc import Iterator

from .._errors import StepFailed
from .._failure import ends_run
from .operations import Operation
from .unobserved import TaskWatch


class Failures:
    """All methods need the layer's lock."""

    def __init__(self) -> None:
        # The failures that have been raised in a task at which the handler may not look.
        self.watches: dict[Operation, TaskWatch] = {}
        self._set_aside: set[Operation] = set()
        # The failures that a thread has got, and may yet leave in its future.
        self._in_threads: dict[Operation, object] = {}

    def on_raised(self, branch: object, operation: Operation) -> None:
        """Call this in a branch other than the main one, when it is the first to get a failure."""
        error = operation.error
        may_repeat = isinstance(error, StepFailed) and not ends_run(error)
        if may_repeat and isinstance(branch, asyncio.Task):
            self.watches[operation] = TaskWatch(branch)

    def on_raised_again(self, operation: Operation) -> None:
        self.watches.pop(operation, None)
        self._set_aside.discard(operation)

    def on_raised_in_thread(self, branch: object, operation: Operation) -> str:
        """Returns the command that sets the failure aside until `caught_by` has it."""
        self._in_threads[operation] = branch
        return f'{{"set_aside":{operation.number}}}'

    def caught_by(self, thread: object | None) -> Iterator[str]:
        """A thread that goes on has caught its failures, and any other branch those of all threads."""
        for operation, branch in list(self._in_threads.items()):
            if thread is None or branch is thread:
                del self._in_threads[operation]
                yield f'{{"observe":{operation.number}}}'

    def unseen(self) -> list[Operation]:
        """The failed steps whose errors sit in tasks at which the handler has not looked."""
        watches = self.watches.items()
        return [one for one, watch in watches if one.error and watch.hides(one.error)]

    def changes(self) -> Iterator[str]:
        """Yields the commands that bring the core up to date."""
        unseen = self.unseen()
        for operation in unseen:
            if operation not in self._set_aside:
                self._set_aside.add(operation)
                yield f'{{"set_aside":{operation.number}}}'

        for operation in self.watches.keys() - unseen:
            if operation in self._set_aside:
                yield f'{{"observe":{operation.number}}}'
            self.on_raised_again(operation)
