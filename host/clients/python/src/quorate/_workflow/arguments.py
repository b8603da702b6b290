"""Turns the arguments of a workflow method into an operation, or into a permanent error."""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from .._durations import DURATION, Duration, invalid, milliseconds
from .._errors import PermanentError, QuorateError
from .._layer import to_command
from .._stored.results import ResultCodec
from .._task_fields import task_fields
from .._values import encode
from .operations import Operation, StepPlan

# The API's limit on a name.
_NAME_BYTES_MAX = 256
# The core's limits, which no run reaches.
_RETRIES_MAX = 2**32 - 2
_MILLISECONDS_MAX = 2**64 - 1


def step(
    name: str,
    function: Callable[..., object],
    args: Sequence[object],
    retries: int,
    backoff: Duration,
    timeout: Duration | None,
    returns: object,
    is_interruptible: bool,
    is_once: bool,
) -> Operation:
    with _Permanent("step", name):
        if not callable(function):
            raise invalid("function", "a function, followed by its arguments", function)
        if not isinstance(retries, int) or retries < 0:
            raise invalid("retries", "an integer of at least 0", retries)
        if not isinstance(is_interruptible, bool):
            raise invalid("interruptible", "a bool", is_interruptible)
        if not isinstance(is_once, bool):
            raise invalid("once", "a bool", is_once)
        backoff_ms = _milliseconds("backoff", backoff) or 0
        timeout_ms = None if timeout is None else milliseconds("timeout", timeout)
        codec = ResultCodec(name, function, returns)

    options = []
    if retries:
        options.append(f'"retries":{min(retries, _RETRIES_MAX):d},"backoff_ms":{backoff_ms}')
    if is_interruptible:
        options.append('"is_interruptible":true')
    if is_once:
        options.append('"is_once":true')

    limit = None if timeout_ms is None else timeout_ms / 1000
    plan = StepPlan(function, args, limit, codec, is_interruptible)
    return Operation(name, "step", f'{{"step":{{{",".join(options)}}}}}', plan=plan)


def code(
    name: str,
    source: str,
    language: str,
    tools: Mapping[str, object],
    approve: Collection[str],
    once: Collection[str],
) -> Operation:
    """The core checks the language, and the names of the tools."""
    with _Permanent("code", name):
        if not isinstance(source, str):
            raise invalid("source", "a string", source)
        if not (isinstance(tools, Mapping) and all(map(callable, tools.values()))):
            raise invalid("tools", "a mapping from names to functions", tools)

        fields: dict[str, object] = {"language": language, "source": source, "tools": list(tools)}
        for option, names in {"approve": approve, "once": once}.items():
            # An iterator would be empty the next time, and so let a call pass without approval.
            if isinstance(names, str) or not isinstance(names, Collection):
                raise invalid(option, "a list of the names of tools", names)
            fields[option] = list(names)

        # A model's text may have a lone surrogate.
        data = to_command(fields).encode(errors="replace")
    return Operation(name, "step", '{"code":{"input":', data)


def child(
    name: str,
    capability: str | Sequence[str],
    input: object,
    detached: bool,
    options: Mapping[str, Any],
) -> Operation:
    with _Permanent("child", name):
        data, content_type = encode(input)
        task = {"content_type": content_type} | task_fields(capability, options)
        entry = _before_input("child", {"task": task, "is_detached": bool(detached)})
    return Operation(name, "child", entry, data)


def send(
    name: str, capability: str, session: str, message: object, options: Mapping[str, Any]
) -> Operation:
    with _Permanent("message", name):
        if not (isinstance(session, str) and session):
            raise invalid("session", "a session's name", session)
        data, content_type = encode(message)
        turn = {"content_type": content_type, "session": session} | task_fields(capability, options)
        entry = _before_input("send", {"task": turn})
    return Operation(name, "send", entry, data)


def signal(name: str, timeout: Duration | None) -> Operation:
    with _Permanent("signal", name):
        timeout_ms = _milliseconds("timeout", timeout)
    return Operation(name, "signal", to_command({"signal": {"timeout_ms": timeout_ms}}))


def sleep(name: str, duration: Duration) -> Operation:
    with _Permanent("sleep", name):
        if (sleep_ms := _milliseconds("duration", duration)) is None:
            raise invalid("duration", DURATION, duration)
    return Operation(name, "sleep", f'{{"sleep":{sleep_ms}}}')


def patch(name: str) -> Operation:
    with _Permanent("patch", name):
        return Operation(name, "patch", '"patch"')


def dependency(name: str) -> Operation:
    if not isinstance(name, str):
        raise PermanentError(f"the name of a dependency must be a string, not {name!r:.80}")
    return Operation(name, "dependency", '"dependency"')


def _before_input(kind: str, fields: Mapping[str, object]) -> str:
    return to_command({kind: fields}).removesuffix("}}") + ',"input":'


def _milliseconds(option: str, value: Duration | None) -> int | None:
    converted = milliseconds(option, value)
    return converted and min(converted, _MILLISECONDS_MAX)


class _Permanent:
    """Checks a name, and makes bad arguments permanent: the next attempt would repeat them."""

    def __init__(self, kind: str, name: str) -> None:
        self._kind = kind
        self._name = name

    def __enter__(self) -> None:
        try:
            _check_name(self._name)
        except (QuorateError, ValueError) as error:
            raise self._invalid(error) from None

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, (QuorateError, TypeError, ValueError)):
            raise self._invalid(error) from None

    def _invalid(self, error: Exception) -> PermanentError:
        return PermanentError(f"the {self._kind} {self._name!r:.80} is invalid: {error}")


def _check_name(name: str) -> None:
    if not (isinstance(name, str) and 0 < len(name.encode()) <= _NAME_BYTES_MAX):
        raise invalid("name", f"a string of 1 to {_NAME_BYTES_MAX} bytes", name)
    if name.startswith("$"):
        raise invalid("name", "a string that does not start with `$`", name)
