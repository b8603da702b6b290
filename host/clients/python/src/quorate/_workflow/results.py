"""The handles that workflow methods take, and the values that they return."""

import json
from collections.abc import Generator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from .._errors import ChildFailed
from .._values import Payload, from_inline
from . import dual
from .operations import Operation

if TYPE_CHECKING:
    from .run import Run


@dataclass(frozen=True)
class ChildResult(Payload):
    """The result of the child task `id`, which was spawned as `name`."""

    name: str
    id: str

    @property
    def value(self) -> "ChildResult":
        """The result itself, so that every result of `job.first` has a `value`."""
        return self


@dataclass(frozen=True)
class Winner(Payload):
    """The step, signal or sleep that came first. `value` is what awaiting it returns."""

    name: str
    value: Any


@dataclass(frozen=True, eq=False)
class Handle:
    """A step, signal or sleep from `job.start`. Await it, or pass it to `job.all` or `job.first`."""

    name: str
    _run: "Run" = field(repr=False)
    _operation: Operation = field(repr=False)

    def result(self) -> Any:
        """Waits for the outcome. A child has a `ChildResult`, or raises `ChildFailed`."""
        return dual.perform(self._run.one(self._operation))

    def __await__(self) -> Generator[Any, None, Any]:
        return self._run.one(self._operation).__await__()


@dataclass(frozen=True, eq=False)
class Child(Handle):
    """A child task. Await it, or pass it to `job.all` or `job.first`."""

    def __await__(self) -> Generator[Any, None, ChildResult]:
        return self._run.one(self._operation).__await__()


def failure_of(operation: Operation) -> BaseException | None:
    entry = operation.entry
    if operation.error is None and "error" in entry:
        is_permanent = "value" in entry and from_inline(entry["value"]) == b"permanent"
        return ChildFailed._of(
            operation.name, entry["task"], entry["error"], is_permanent=is_permanent
        )
    return operation.error


def value_of(operation: Operation, data: bytes) -> Any:
    if operation.kind == "child":
        return ChildResult(data, operation.name, operation.entry["task"])
    if operation.kind == "patch":
        return json.loads(data)
    if not operation.plan:
        is_empty = (
            operation.is_send or operation.kind == "sleep" or operation.entry.get("timed_out")
        )
        return None if is_empty else Payload(data)

    return operation.plan.codec.decode(data, operation.entry.get("types"))
