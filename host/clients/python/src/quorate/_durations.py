"""Checks and converts the durations and times that options take."""

import math
import re
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from numbers import Real
from typing import Any

from ._errors import QuorateError

# A number is in seconds. Text has the command line's spellings, such as `500ms` or `1h30m`.
Duration = float | timedelta | str
DURATION = 'a number of seconds, a timedelta or text such as "1h30m"'

_SECOND = 10**9
# In nanoseconds.
_UNITS = {
    name: nanos
    for names, nanos in (
        ("ns nsec nanos nanosecond nanoseconds", 1),
        ("us \u00b5s \u03bcs usec micros microsecond microseconds", 10**3),
        ("ms msec msecs millis millisecond milliseconds", 10**6),
        ("s sec secs second seconds", _SECOND),
        ("m min mins minute minutes", 60 * _SECOND),
        ("h hr hrs hour hours", 3600 * _SECOND),
        ("d day days", 86_400 * _SECOND),
        ("w wk wks week weeks", 7 * 86_400 * _SECOND),
        ("month months", 2_630_016 * _SECOND),
        ("y yr yrs year years", 31_557_600 * _SECOND),
    )
    for name in names.split()
}
_PART = re.compile(r"([0-9][0-9_]*(?:\.[0-9_]*)?|\.[0-9][0-9_]*)\s*([^\W\d_]+)\s*")


def invalid(option: str, expected: str, value: object) -> QuorateError:
    return QuorateError(f"`{option}` must be {expected}, not {value!r:.80}", "invalid")


def number(value: object) -> float:
    """Returns NaN for anything that is not a real number."""
    is_number = isinstance(value, Real | Decimal) and not isinstance(value, bool)
    return float(value) if is_number else math.nan  # type: ignore[arg-type]


def _with_units(text: str) -> float:
    """Returns the seconds of text such as `1h30m`, or NaN."""
    rest = text.strip().removeprefix("+")
    counts: dict[int, Fraction] = {}
    while part := _PART.match(rest):
        count, unit = part.groups()
        nanos = _UNITS.get(unit.lower())
        # `M` could mean minutes or months.
        if nanos is None or nanos in counts or unit == "M":
            return math.nan
        counts[nanos] = Fraction(count.replace("_", ""))
        rest = rest[part.end() :]

    total = sum(nanos * count for nanos, count in counts.items()) / _SECOND
    return float(total) if counts and not rest and total < 2**64 else math.nan


def seconds(option: str, value: object) -> float:
    """Converts a time limit, which may be infinite or have passed already."""
    if type(value) is int:
        return float(value)
    if isinstance(value, timedelta):
        return value.total_seconds()

    converted = _with_units(value) if isinstance(value, str) else number(value)
    if math.isnan(converted):
        raise invalid(option, DURATION, value)
    return converted


def seconds_or(option: str, value: object, default: float) -> float:
    """Converts a time limit for which `None` means the default."""
    return default if value is None else seconds(option, value)


def limit(option: str, value: object) -> float:
    """Converts a time limit for which `None` means no limit."""
    return math.inf if value is None else seconds(option, value)


def milliseconds(option: str, value: object) -> int | None:
    """Converts an optional duration for the API."""
    if value is None:
        return None
    converted = seconds(option, value)
    # A computed delay may be a moment in the past, and still round to 0.
    if math.isinf(converted) or round(converted * 1000) < 0:
        raise invalid(option, "finite and not negative", value)
    return round(converted * 1000)


def timestamp(option: str, value: Any) -> str | None:
    """Converts an optional time for the API. A naive `datetime` is in local time."""
    if value is None:
        return None
    # The types of date libraries have this method too.
    if hasattr(value, "astimezone"):
        return str(value.astimezone(UTC).isoformat())

    raise invalid(option, "a datetime, such as datetime.now(UTC) + timedelta(hours=1)", value)


def from_microseconds(time: int) -> datetime:
    return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=time)
