"""Turns a submission's options into the task fields of the API."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any, TypedDict

from ._durations import Duration, invalid, milliseconds, timestamp
from ._json_form import json_form
from ._routing import work_fields
from ._values import without_none

# The API's default for the longest wait between attempts, which would cut a longer `backoff`.
_BACKOFF_MAX_MS_DEFAULT = 30_000


class TaskOptions(TypedDict, total=False):
    """The options of `submit` that a schedule takes too."""

    queue: str | None
    priority: int | None
    fairness_key: str | None
    routing_key: str | None
    cost: int | None
    labels: Mapping[str, str] | None
    attempts: int | None
    backoff: Duration | None
    backoff_max: Duration | None
    queue_timeout: Duration | None
    start_timeout: Duration | None
    run_timeout: Duration | None
    heartbeat_timeout: Duration | None
    fields: Mapping[str, Any] | None


class SubmitOptions(TaskOptions, total=False):
    """The options of `submit`, except `key`."""

    delay: Duration | None
    not_before: datetime | None
    deadline: datetime | None


def names(option: str, value: str | Sequence[str]) -> list[str]:
    """Converts an option that takes one name or several."""
    listed = [value] if isinstance(value, str) or not isinstance(value, Iterable) else list(value)
    if not all(isinstance(name, str) for name in listed):
        raise invalid(option, "a string or a list of strings", value)
    return listed


def task_fields(
    capability: str | Sequence[str], options: Mapping[str, Any], allowed: type = SubmitOptions
) -> dict[str, Any]:
    """Returns the fields other than the input and the idempotency key."""
    if not options:
        return {"capabilities": names("capability", capability), "retry": {}, "timeouts": {}}

    if unknown := sorted(options.keys() - allowed.__annotations__.keys()):
        raise TypeError(f"unexpected keyword argument {unknown[0]!r}")

    def duration(option: str) -> int | None:
        return milliseconds(option, options.get(option))

    def typed(option: str, kind: type, expected: str) -> Any:
        if (value := options.get(option)) is not None and not isinstance(value, kind):
            raise invalid(option, expected, value)
        return value

    backoff, backoff_max = duration("backoff"), duration("backoff_max")
    if backoff_max is None and backoff is not None and backoff > _BACKOFF_MAX_MS_DEFAULT:
        backoff_max = backoff
    retry = without_none(
        attempts_max=typed("attempts", int, "an integer"),
        backoff_ms=backoff,
        backoff_max_ms=backoff_max,
    )
    timeouts = without_none(
        queue_ms=duration("queue_timeout"),
        start_ms=duration("start_timeout"),
        run_ms=duration("run_timeout"),
        heartbeat_ms=duration("heartbeat_timeout"),
    )
    spec = without_none(
        capabilities=names("capability", capability),
        queue=typed("queue", str, "a string"),
        priority=typed("priority", int, "an integer"),
        fairness_key=typed("fairness_key", str, "a string"),
        labels=_labels(options.get("labels")),
        delay_ms=duration("delay"),
        not_before=timestamp("not_before", options.get("not_before")),
        deadline=timestamp("deadline", options.get("deadline")),
    )
    spec |= work_fields(options.get("routing_key"), options.get("cost"))
    spec |= _fields(options.get("fields"))
    for name, given in (("retry", retry), ("timeouts", timeouts)):
        spec[name] = {**given, **spec.get(name, {})}
    return dict(json_form(spec))


def _fields(fields: Any) -> dict[str, Any]:
    if hasattr(fields, "keys"):
        return {**fields}
    if fields is not None:
        raise invalid("fields", "a mapping", fields)
    return {}


def _labels(labels: Any) -> dict[str, str] | None:
    with suppress(TypeError, ValueError):
        converted = dict(labels or {})
        if all(isinstance(value, str) for value in converted.values()):
            return converted or None
    raise invalid("labels", "a mapping of strings to strings", labels)
