"""Records the failures that a handler has dealt with. The next attempt repeats any other."""

import asyncio
import time
from dataclasses import replace

from .._errors import StepFailed
from .._failure import ends_run
from .history import failure_note
from .journal import Journal
from .operations import Operation
from .unobserved import TaskWatch


class Failures:
    """All methods need the journal's lock.

    A recorded failure that leaves the handler would pause its run until an operator steps in. So a
    failure stays unrecorded for as long as none of the handler's code has seen it.
    """

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        # The failures that a branch has got, and may yet let out of the handler.
        self._raised: dict[Operation, object] = {}
        self._watches: dict[Operation, TaskWatch] = {}
        # The failed steps that no branch has got yet, and when they failed, by `time.monotonic`.
        self._undelivered: dict[Operation, float] = {}

    def on_settled(self, operation: Operation) -> None:
        if operation.failure and operation.kind == "step":
            self._undelivered[operation] = time.monotonic()

    def on_delivered(self, branch: object, operations: list[Operation]) -> None:
        for operation in operations:
            self._undelivered.pop(operation, None)
            if operation.failure and operation not in self._raised:
                self._raised[operation] = branch
                if isinstance(branch, asyncio.Task) and self._may_repeat(operation):
                    self._watches[operation] = TaskWatch(branch)
            else:
                self._watches.pop(operation, None)

    def _may_repeat(self, operation: Operation) -> bool:
        error = operation.error
        return isinstance(error, StepFailed) and not ends_run(error)

    def behind(self, error: BaseException) -> Operation | None:
        """The step whose unrecorded failure has most likely ended the handler with `error`."""
        steps = [operation for operation in self._raised if operation.plan]
        return next((one for one in steps if one.error is error), steps[0] if steps else None)

    def unseen(self) -> list[Operation]:
        """The failed steps whose errors sit in tasks at which the handler has not looked."""
        watches = self._watches.items()
        return [one for one, watch in watches if one.error and watch.hides(one.error)]

    def note_unrecorded(self, last: Operation | None = None) -> None:
        """Tells the cluster which steps were tried. `task why` shows the `last` one."""
        # The loser of a race does not make its run a failing one.
        wanted = (step for step in self._undelivered if step.is_wanted)
        for step in (*wanted, *self._raised):
            if step is not last and step.noted_tries < step.failed_tries:
                note_failure(self._journal, step)
        if last:
            note_failure(self._journal, last)

    def has_raised_in(self, branch: object) -> bool:
        return branch in self._raised.values()

    def keep_all(self, *, even_unseen: bool = False) -> None:
        for operation in list(self._raised):
            watch = self._watches.get(operation)
            is_unseen = watch and operation.error and watch.hides(operation.error)
            if even_unseen or not is_unseen:
                self._keep(operation)

    def keep_those_of(self, branch: object) -> None:
        for operation in [one for one, its in self._raised.items() if its is branch]:
            self._keep(operation)

    def keep_undelivered(self, *, even_unseen: bool) -> None:
        """Call this before a suspension, or each wake-up would start these steps' retries over."""
        for operation, failed_at in list(self._undelivered.items()):
            if not (even_unseen or operation.waits) and self._may_repeat(operation):
                continue
            if operation.is_wanted and (failure := operation.failure):
                # The cluster dates a step's start by its duration.
                took_ms = failure.fields["took_ms"] + int((time.monotonic() - failed_at) * 1000)
                operation.failure = replace(failure, fields=failure.fields | {"took_ms": took_ms})
                self._keep(operation)

    def _keep(self, operation: Operation) -> None:
        assert operation.failure
        if operation.mark:
            self._journal.add(operation.mark)
        self._journal.add(operation.failure)
        if isinstance(operation.error, StepFailed):
            operation.error._is_recorded = True
        operation.failure = None
        self._raised.pop(operation, None)
        self._watches.pop(operation, None)
        self._undelivered.pop(operation, None)


def note_failure(journal: Journal, step: Operation) -> None:
    if step.mark:
        journal.add(step.mark, precedes_steps=False)
    journal.add(failure_note(step.name, step.failed_tries, step.last_error), precedes_steps=False)
    step.noted_tries = step.failed_tries
