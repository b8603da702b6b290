"""Checks and converts the durations and times that options take."""

import math
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from numbers import Real

from ._errors import QuorateError

# A number is in seconds.
Duration = float | timedelta


def invalid(option: str, expected: str, value: object) -> QuorateError:
    return QuorateError(f"`{option}` must be {expected}, not {value!r:.80}", "invalid")


def number(value: object) -> float:
    """Returns NaN for anything that is not a real number."""
    is_number = isinstance(value, Real | Decimal) and not isinstance(value, bool)
    return float(value) if is_number else math.nan  # type: ignore[arg-type]


def seconds(option: str, value: object) -> float:
    """Converts a time limit, which may be infinite or have passed already."""
    converted = value.total_seconds() if isinstance(value, timedelta) else number(value)
    if math.isnan(converted):
        raise invalid(option, "a number of seconds or a timedelta", value)
    return converted


def limit(option: str, value: object) -> float:
    """Converts a time limit for which `None` means no limit."""
    return math.inf if value is None else seconds(option, value)


def milliseconds(option: str, value: object) -> int | None:
    """Converts an optional duration for the API."""
    if value is None:
        return None
    converted = seconds(option, value)
    if not 0 <= converted < math.inf:
        raise invalid(option, "finite and not negative", value)
    return round(converted * 1000)


def timestamp(option: str, value: object) -> str | None:
    """Converts an optional time for the API. A naive `datetime` is in local time."""
    if value is None:
        return None
    if not isinstance(value, datetime):
        raise invalid(option, "a datetime, such as datetime.now(UTC) + timedelta(hours=1)", value)
    return value.astimezone(UTC).isoformat()


def from_microseconds(time: int) -> datetime:
    return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=time)
