"""Checks and converts the durations and times that options take."""

import logging
import math
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from numbers import Real
from typing import Any

from ._errors import QuorateError

# A number is in seconds.
Duration = float | timedelta

log = logging.getLogger("quorate")

# The options and types that have had their warning. Only the program's own types can add to this.
_warned: set[tuple[str, type]] = set()


def invalid(option: str, expected: str, value: object) -> QuorateError:
    return QuorateError(f"`{option}` must be {expected}, not {value!r:.80}", "invalid")


def warn_of_type(option: str, expected: str, value: object, reading: str) -> None:
    """Logs, once for each option and type, how a value of the wrong type is read.

    Released programs pass such values, so they cannot be errors. `warnings.warn` would make them
    errors under `-W error`.
    """
    if (option, type(value)) not in _warned:
        _warned.add((option, type(value)))
        log.warning("`%s` should be %s, not %.80r; using %s", option, expected, value, reading)


def number(value: object) -> float:
    """Returns NaN for anything that is not a real number."""
    is_number = isinstance(value, Real | Decimal) and not isinstance(value, bool)
    return float(value) if is_number else math.nan  # type: ignore[arg-type]


def seconds(option: str, value: object) -> float:
    """Converts a time limit, which may be infinite or have passed already."""
    converted = value.total_seconds() if isinstance(value, timedelta) else number(value)
    if not math.isnan(converted):
        return converted

    expected = "a number of seconds or a timedelta"
    # Such as `False`, `"25"` from an environment variable, or an array of one element.
    with suppress(TypeError, ValueError):
        converted = float(value)  # type: ignore[arg-type]
    if math.isnan(converted):
        raise invalid(option, expected, value)
    warn_of_type(option, expected, value, f"{converted:g} s")
    return converted


def seconds_or(option: str, value: object, default: float) -> float:
    """Converts a time limit that cannot be absent, and reads `None` as the default."""
    if value is None:
        warn_of_type(option, "a number of seconds or a timedelta", value, f"{default:g} s")
        return default
    return seconds(option, value)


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

    expected = "a datetime, such as datetime.now(UTC) + timedelta(hours=1)"
    if value:
        raise invalid(option, expected, value)
    warn_of_type(option, expected, value, "None")
    return None


def from_microseconds(time: int) -> datetime:
    return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=time)
