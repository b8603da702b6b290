"""Checks the inputs of routing policies: labels, weights, keys and costs."""

import re
from collections.abc import Mapping
from numbers import Integral
from typing import Any

from ._durations import invalid
from ._errors import QuorateError
from ._values import without_none

# The API's limits.
_LABELS_MAX = 32
_LABEL_NAME = re.compile(r"[A-Za-z0-9._/-]{1,63}")
_LABEL_VALUE_BYTES_MAX = 1024
_WEIGHT_MAX = 1_000_000
_COST_MAX = 2**32 - 1

# Control characters, and the surrogates that UTF-8 cannot encode.
_UNPRINTABLE = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")


def worker_fields(labels: object, weight: object) -> dict[str, Any]:
    """Returns the fields of a registration that are set."""
    checked = _labels(labels)
    for name, value in checked.items():
        if not _LABEL_NAME.fullmatch(name):
            expected = "named with 1 to 63 letters, digits, `.`, `_`, `/` and `-`"
            raise invalid("labels", expected, name)
        if _UNPRINTABLE.search(value) or len(value.encode()) > _LABEL_VALUE_BYTES_MAX:
            expected = f"at most {_LABEL_VALUE_BYTES_MAX} bytes, without control characters"
            raise invalid(f"labels[{name!r}]", expected, value)

    return without_none(labels=checked or None, weight=_integer("weight", weight, _WEIGHT_MAX))


def work_fields(routing_key: object, cost: object) -> dict[str, Any]:
    """Returns the routing fields of a task that are set."""
    if routing_key is not None and not (isinstance(routing_key, str) and routing_key):
        raise invalid("routing_key", "a string that is not empty", routing_key)

    return without_none(routing_key=routing_key, cost=_integer("cost", cost, _COST_MAX))


def call_query(key: object, routing_key: object, labels: object, cost: object) -> dict[str, Any]:
    """Returns the query parameters that route a call."""
    fields = work_fields(routing_key, cost)
    if key is not None and routing_key is not None and key != routing_key:
        raise QuorateError("`key` and `routing_key` are the same option; pass one", "invalid")

    checked = _labels(labels)
    for name in checked:
        # The node splits each parameter at its first `=`.
        if not name or "=" in name:
            raise invalid("labels", "named with at least one character and no `=`", name)

    return without_none(
        key=fields.get("routing_key", key),
        cost=fields.get("cost"),
        label=[f"{name}={value}" for name, value in checked.items()] or None,
    )


def _labels(labels: object) -> dict[str, str]:
    if labels is None:
        return {}

    if not isinstance(labels, Mapping) or not all(
        isinstance(name, str) and isinstance(value, str) for name, value in labels.items()
    ):
        raise invalid("labels", "a mapping of strings to strings", labels)
    if len(labels) > _LABELS_MAX:
        raise QuorateError(f"too many labels: {len(labels)}; the limit is {_LABELS_MAX}", "invalid")
    return dict(labels)


def _integer(option: str, value: object, most: int) -> int | None:
    if value is None:
        return None

    if isinstance(value, bool) or not isinstance(value, Integral) or not 0 <= int(value) <= most:
        raise invalid(option, f"an integer from 0 to {most}", value)
    return int(value)
