"""Runs the tools of `run_code`. The core calls the runner, and decides which calls are made."""

import copy
import inspect
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from .._durations import Duration
from .._errors import PermanentError, StepFailed
from .._link import Json
from .._stored.results import ResultCodec
from .._values import compact_json
from . import arguments
from .operations import Operation
from .results import Handle

if TYPE_CHECKING:
    from .run import Run

Tool = Callable[..., object]

# A tool's failure is final for the code, so no later attempt can make up for a short outage.
TOOL_RETRIES = 3


@dataclass(frozen=True)
class CodeError:
    """The exception or the limit that has stopped the code. `str(error)` is a text for its model.

    `type` is `LimitError` for a limit. `line` counts from 1, and is `None` if it is unknown.
    """

    type: str
    message: str
    line: int | None

    def __str__(self) -> str:
        place = "" if self.line is None else f" on line {self.line}"
        return f"{self.type}{place}: {self.message}" if self.message else f"{self.type}{place}"


@dataclass(frozen=True)
class CodeResult:
    """The end of the code of `job.run_code`. After an `error`, the `value` is `None`."""

    value: Any
    printed: str
    error: CodeError | None


@dataclass(frozen=True)
class Tools:
    """The functions that the code may call, and the options of their steps."""

    functions: Mapping[str, Tool]
    retries: int
    backoff: Duration
    timeout: Duration | None

    def check(self, call: Json) -> Operation:
        options = 0, self.backoff, None, None, False, False
        return arguments.step(call["check"], _check, (self._tool_of(call), call), *options)

    def step(self, call: Json) -> Operation:
        tool = self._tool_of(call)
        function = _call_async if inspect.iscoroutinefunction(tool) else _call

        is_once = call.get("once", False)
        options = 0 if is_once else self.retries, self.backoff, self.timeout, None, False, is_once
        step = arguments.step(call["step"], function, (tool, call), *options)

        assert step.plan
        step.plan.codec = _Encoded(call["step"], function, None)
        return step

    def _tool_of(self, call: Json) -> Tool:
        # Earlier code may have recorded the call.
        return self.functions.get(call["tool"], _missing_tool)


async def run_code(run: "Run", first: Callable[[], Operation], tools: Tools) -> CodeResult:
    verdict = await run.one(first())
    while name := verdict.get("next"):
        await _make_calls(run, verdict["calls"], tools)
        verdict = await run.one(Operation(name, "step", '"next_round"'))

    error = verdict.get("error")
    return CodeResult(verdict.get("value"), verdict["printed"], error and CodeError(**error))


async def _make_calls(run: "Run", calls: list[Json], tools: Tools) -> None:
    """A blocking handler has no tasks, so one branch races all signals and steps."""
    pending: dict[str, Handle] = {}
    unchecked = {call["check"]: call for call in calls if "check" in call}
    unapproved = {call["signal"]: call for call in unchecked.values()}

    def begin(operation: Operation) -> None:
        pending[operation.name] = Handle(operation.name, run, operation)

    for call in calls:
        begin(tools.check(call) if "check" in call else tools.step(call))

    # The core passes each step's result or failure to the code.
    while pending:
        try:
            winner = await run.first(pending.values())
        except StepFailed as failure:
            del pending[failure.name]
            continue

        del pending[winner.name]
        if winner.name in unchecked:
            begin(arguments.signal(unchecked[winner.name]["signal"], None))
        elif winner.name in unapproved and winner.json():
            begin(tools.step(unapproved[winner.name]))


class _Encoded(ResultCodec):
    """A tool's step encodes its own result, so that the code hears of one that has no JSON form."""

    def encode(self, value: Any) -> tuple[bytes, None]:
        return value, None

    def decode(self, data: bytes, types: str | None) -> None:
        """Only the core reads the result."""


async def _check(tool: Tool, call: Json) -> None:
    _bound(tool, call)


def _call(tool: Tool, call: Json) -> object:
    result = _bound(tool, call)()
    return _encode_awaited(result) if inspect.isawaitable(result) else _encode(result)


async def _call_async(tool: Tool, call: Json) -> object:
    return await _encode_awaited(_bound(tool, call)())


def _bound(tool: Tool, call: Json) -> Callable[[], Any]:
    # A try may change its arguments, and the next one must get those that were approved.
    args, keywords = copy.deepcopy((call["arguments"], call["keywords"]))

    # A `partial` would let the code replace what the handler has fixed, such as the customer.
    if isinstance(tool, partial) and (fixed := keywords.keys() & tool.keywords.keys()):
        raise _for_code(f"the arguments do not fit: got an unexpected keyword {min(fixed)!r}")
    try:
        inspect.signature(tool).bind(*args, **keywords)
    except TypeError as error:
        raise _for_code(f"the arguments do not fit: {error}") from None
    except ValueError:
        pass  # A built-in function may have no signature.

    return partial(tool, *args, **keywords)


async def _encode_awaited(result: Awaitable[object]) -> bytes:
    return _encode(await result)


def _encode(result: object) -> bytes:
    try:
        return compact_json(result)
    except (TypeError, ValueError, RecursionError) as error:
        raise _for_code(f"the tool has run, but its result is not JSON: {error}") from None


def _missing_tool(*_args: object, **_keywords: object) -> None:
    raise _for_code("the tool no longer exists")


def _for_code(message: str) -> PermanentError:
    """The code reads only the message of an error that counts as the application's own."""
    error = PermanentError(message)
    error._ends_run = True
    return error
