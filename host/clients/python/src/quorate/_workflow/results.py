"""The handles that workflow methods take, and the values that they return."""

import json
from collections.abc import Generator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from .._errors import ChildFailed, PermanentError, StepFailed
from .._link import Json
from .._values import Payload
from . import causes, dual
from .operations import Operation, part_of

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


def failure_of(operation: Operation, delivery: Json, data: bytes) -> BaseException:
    """`data` is that of the delivery's batch."""
    error = delivery["error"]
    if delivery["failure"] == "refusal":
        return PermanentError(error)
    if delivery["failure"] == "child":
        is_permanent = delivery.get("is_permanent", False)
        task = delivery.get("task", "")
        return ChildFailed._of(operation.name, task, error, is_permanent=is_permanent)

    cause = operation.raised
    if delivery.get("is_recorded") and not cause:
        cause = causes.restore(causes.parse(part_of(data, delivery.get("cause")) or b""))
    return StepFailed._of(operation.name, error, cause)


def data_of(operation: Operation, delivery: Json, data: bytes) -> bytes:
    if "data" not in delivery and operation.result:
        return operation.result[0]
    return part_of(data, delivery.get("data")) or b""


def value_of(operation: Operation, delivery: Json, data: bytes) -> Any:
    if plan := operation.plan:
        if "data" not in delivery and operation.result:
            return plan.codec.decode(*operation.result)
        return plan.codec.decode(data_of(operation, delivery, data), delivery.get("types"))

    match operation.kind:
        case "step":
            # The core has run it, and the value is its verdict on some code.
            return json.loads(data_of(operation, delivery, data))
        case "child":
            return ChildResult(data_of(operation, delivery, data), operation.name, delivery["task"])
        case "patch":
            return "data" in delivery
        case "signal" if "data" not in delivery:
            return None
        case "signal" | "dependency":
            return Payload(data_of(operation, delivery, data))
        case _:
            return None
