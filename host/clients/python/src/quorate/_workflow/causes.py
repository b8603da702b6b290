"""Records the exception of a failed step, and makes a copy of it for a replay."""

import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from .._errors import Cancelled, PermanentError
from .._failure import ends_run
from .._values import clip

# With the message, the fields stay below the API's limit of 16 KiB.
_FIELDS_BYTES_MAX = 8 << 10
_MESSAGE_BYTES_MAX = 1 << 10
# The fields of built-in exceptions, which `vars` does not list.
_BUILT_IN_FIELDS = ("args", "errno", "strerror", "filename")
# A secret that crosses a later cut of the message must still be whole when the node looks for it.
_SEARCHED_BYTES_MAX = 16 << 10
# The core reads numbers of 64 bits, and a limited depth.
_INTEGERS = range(-(2**63), 2**64)
_DEPTH_MAX = 100


def describe(
    error: BaseException, message_bytes_max: int = _MESSAGE_BYTES_MAX
) -> dict[str, object]:
    fields: dict[str, object] = {}
    space = _FIELDS_BYTES_MAX
    for name, value in _fields(error):
        with suppress(TypeError, ValueError, RecursionError):
            text = json.dumps({name: value}, allow_nan=False)
            if len(text) <= space and _is_readable(field := json.loads(text), _DEPTH_MAX):
                fields |= field
                space -= len(text)

    message = "<str() failed>"
    with suppress(Exception):
        message = clip(str(error), message_bytes_max)
    cls = type(error)
    facts: dict[str, object] = {
        "type": cls.__name__,
        "module": cls.__module__,
        "message": message,
        "fields": fields,
    }
    if isinstance(error, PermanentError | Cancelled):
        facts["ends_run"] = ends_run(error)
    return facts


def _is_readable(value: object, depth_max: int) -> bool:
    if isinstance(value, dict | list):
        members = value.values() if isinstance(value, dict) else value
        return depth_max > 0 and all(_is_readable(one, depth_max - 1) for one in members)
    return not isinstance(value, int) or value in _INTEGERS


def without_secrets(error: BaseException, redact: Callable[[str], str | None]) -> BaseException:
    """If an error has a secret, returns the copy that a replay will get."""
    if not isinstance(error, Exception):
        return error
    if (redacted := redact(json.dumps(describe(error, _SEARCHED_BYTES_MAX)))) is None:
        return error

    copy = restore(parse(redacted.encode()))
    return error if copy is None else copy.with_traceback(error.__traceback__)


def _fields(error: BaseException) -> Iterator[tuple[str, object]]:
    for name in (*vars(error), *_BUILT_IN_FIELDS):
        with suppress(Exception):
            value = getattr(error, name)
            if not name.startswith("_") and (value is not None or name in vars(error)):
                yield name, value


def parse(data: bytes) -> dict[str, Any]:
    """A worker that uses the HTTP protocol may have recorded anything, or nothing."""
    with suppress(ValueError):
        if isinstance(facts := json.loads(data), dict):
            return facts
    return {}


def restore(facts: dict[str, Any]) -> Exception | None:
    """Nothing is imported and no constructor runs, because the journal is not trusted that far."""
    name = facts.get("type")
    message = str(facts.get("message", ""))
    if not isinstance(name, str):
        return None

    error = None
    if cls := _loaded_class(facts.get("module"), name):
        with suppress(Exception):
            error = _filled(cls, facts)
            if str(error) != message:
                error = _filled(_with_message(cls, name, message), facts)
                # A description of the copy must lead to the same class.
                type(error).__module__ = cls.__module__
    if error is None:
        base = PermanentError if facts.get("ends_run") else Exception
        error = _filled(_with_message(base, name, message), facts)

    if isinstance(error, PermanentError):
        # The copy has no traceback to tell who raised it. A stored cause may have no verdict.
        error._ends_run = facts.get("ends_run") is not False
    return error


def _loaded_class(module: object, name: str) -> type[Exception] | None:
    classes = [Exception]
    for cls in classes:
        if cls.__name__ == name and cls.__module__ == module:
            return cls
        classes += type.__subclasses__(cls)
    return None


def _with_message(base: type[Exception], name: str, message: str) -> type[Exception]:
    return type(name.replace("\0", ""), (base,), {"__str__": lambda _: message})


def _filled(cls: type[Exception], facts: dict[str, Any]) -> Exception:
    built_in: Any = next(base for base in cls.__mro__ if base.__module__ == "builtins")
    error: Exception = built_in.__new__(cls)
    fields = facts.get("fields")
    for name, value in fields.items() if isinstance(fields, dict) else ():
        if name in _BUILT_IN_FIELDS:
            with suppress(Exception):
                setattr(error, name, value)
        elif not name.startswith("_"):
            vars(error)[name] = value
    return error
