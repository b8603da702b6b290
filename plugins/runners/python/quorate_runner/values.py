"""Encodes the values that leave the code, which must be JSON."""

import inspect
import json
import math
import sys

# The core reads no deeper than 64 levels, of which the answer itself needs four.
DEPTH_MAX = 60

_HINTS = {
    "set": "use sorted() or list()",
    "frozenset": "use sorted() or list()",
    "bytes": "use .decode() or .hex()",
    "Decimal": "use str() or float()",
    "date": "use .isoformat()",
    "datetime": "use .isoformat()",
}
_GENERAL_HINT = "convert it to a dict, list, str, int, float, bool or None"


class _Rejected(Exception):
    def __init__(self, problem: str) -> None:
        self.problem = problem
        self.path: list[object] = []


def encode(value: object, name: str) -> bytes:
    """Raises a `TypeError` that says which part of the value, called `name`, is not JSON."""
    try:
        _check(value, 0)
        return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()
    except _Rejected as rejected:
        path = "".join(f"[{key!r}]" for key in rejected.path[::-1][:8])
        raise TypeError(f"{name}{path} is not JSON: {rejected.problem}") from None
    except UnicodeEncodeError:
        raise TypeError(f"{name} is not JSON: a string in it has a lone surrogate") from None


def _check(value: object, depth: int) -> None:
    if value is None or isinstance(value, str):
        return

    if isinstance(value, int | float):
        if isinstance(value, float) and not math.isfinite(value):
            raise _Rejected(f"it is {value}; use None or a string")
        if abs(value) > sys.float_info.max:
            raise _Rejected("the integer is too large; use str()")
        return

    if not isinstance(value, dict | list | tuple):
        kind = type(value).__name__
        hint = "add `await`" if inspect.isawaitable(value) else _HINTS.get(kind, _GENERAL_HINT)
        raise _Rejected(f"it has the type `{kind}`; {hint}")
    if depth == DEPTH_MAX:
        raise _Rejected(f"it contains itself, or has more than {DEPTH_MAX} levels")

    for key, item in value.items() if isinstance(value, dict) else enumerate(value):
        if not (key is None or isinstance(key, str | int | float)):
            raise _Rejected(f"it has a key of the type `{type(key).__name__}`; use strings")
        try:
            _check(item, depth + 1)
        except _Rejected as rejected:
            rejected.path.append(key)
            raise
