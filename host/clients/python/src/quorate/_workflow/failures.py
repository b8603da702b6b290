"""Records the failures that a handler has dealt with. The next attempt repeats any other."""

import time
from dataclasses import replace

from .._errors import StepFailed
from .journal import Journal
from .operations import Operation


class Failures:
    """All methods need the journal's lock."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        # The failures that a branch has got, and may yet let out of the handler.
        self._raised: dict[Operation, object] = {}
        # The failed steps that no branch has got yet, and when they failed, by `time.monotonic`.
        self._undelivered: dict[Operation, float] = {}

    def on_settled(self, operation: Operation) -> None:
        if operation.failure and operation.kind == "step":
            self._undelivered[operation] = time.monotonic()

    def on_delivered(self, branch: object, operations: list[Operation]) -> None:
        for operation in operations:
            self._undelivered.pop(operation, None)
            if operation.failure:
                self._raised.setdefault(operation, branch)

    def has_raised_in(self, branch: object) -> bool:
        return branch in self._raised.values()

    def keep_all(self) -> None:
        for operation in list(self._raised):
            self._keep(operation)

    def keep_those_of(self, branch: object) -> None:
        for operation in [one for one, its in self._raised.items() if its is branch]:
            self._keep(operation)

    def keep_undelivered(self) -> None:
        """Call this before a suspension, or each wake-up would start these steps' retries over."""
        for operation, failed_at in list(self._undelivered.items()):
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
        self._undelivered.pop(operation, None)
