"""Runs the code from the top, and answers its tool calls from the request's rounds."""

import asyncio
import inspect
import io
import json
import sys
import warnings
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NoReturn

from . import determinism, library, program, values
from .errors import Failure, ToolError, current_line, describe, waiting_line
from .loop import LOOP, Future, Stop, has_started

CALLS_MAX = 256
PRINTED_BYTES_MAX = 64 << 10
# The size of a call's reply.
ANSWER_BYTES_MAX = 1 << 20


def answer(request: dict[str, Any], digest: str) -> bytes:
    determinism.start(request["clock_ms"], request["seed"])
    run = Run(request["tools"], request["rounds"])
    field, content = run.execute(request["source"])

    def encode(field: str, content: bytes) -> bytes:
        printed = "" if field == "calls" else run.output.text()
        head = _encode({"runner": digest, "printed": printed})
        return b'%b,"%b":%b}' % (head[:-1], field.encode(), content)

    encoded = encode(field, content)
    if len(encoded) <= ANSWER_BYTES_MAX:
        return encoded

    what = "the arguments of the tool calls are" if field == "calls" else "the value is"
    failure = Failure("LimitError", f"{what} larger than the limit of 1 MiB", run.last_line)
    return encode("error", _encode(failure.to_json()))


def _encode(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode(errors="replace")


class Output(io.TextIOBase):
    """Standard output and standard error."""

    encoding = "utf-8"

    def __init__(self, on_overflow: Callable[[], NoReturn]) -> None:
        self.is_sealed = False
        self._bytes = bytearray()
        self._on_overflow = on_overflow

    def write(self, text: str) -> int:
        if self.is_sealed:
            raise Stop

        self._bytes += str.encode(text[: PRINTED_BYTES_MAX + 1], errors="replace")
        if len(self._bytes) > PRINTED_BYTES_MAX:
            self._on_overflow()
        return len(text)

    def text(self) -> str:
        return self._bytes[:PRINTED_BYTES_MAX].decode(errors="ignore")


@dataclass
class Call:
    tool: str
    arguments: bytes
    keywords: bytes
    line: int | None
    result: Future

    def encode(self, number: int) -> bytes:
        fields = (number, _encode(self.tool), self.arguments, self.keywords)
        return b'{"call":%d,"tool":%b,"arguments":%b,"keywords":%b}' % fields

    def matches(self, recorded: dict[str, Any]) -> bool:
        made = (self.tool, json.loads(self.arguments), json.loads(self.keywords))
        return made == (recorded["tool"], recorded["arguments"], recorded.get("keywords") or {})


class Run:
    def __init__(self, tools: list[str], rounds: list[dict[str, Any]]) -> None:
        self.output = Output(lambda: self._exceed("printed more than the limit of 64 KiB"))
        # The line of the latest tool call, or of the `return`.
        self.last_line: int | None = None

        self._tools = tools
        self._rounds = deque(rounds)
        self._call_count = 0
        self._open: dict[int, Call] = {}
        # The coroutine of each call, started or not, with its line.
        self._coroutines: list[tuple[Coroutine[Any, Any, Any], int | None]] = []
        self._forgotten: Failure | None = None
        self._main: Coroutine[Any, Any, Any] | None = None
        # The answer's field and its JSON. The first verdict stands, whatever the code catches.
        self._verdict: tuple[str, bytes] | None = None

    def execute(self, source: str) -> tuple[str, bytes]:
        sys.stdout = sys.stderr = self.output
        vars(warnings)["_warn_unawaited_coroutine"] = self._note_forgotten
        sys.set_coroutine_origin_tracking_depth(1)
        LOOP.on_idle = self._deliver_round
        LOOP.on_deadlock = self._report_deadlock

        with suppress(Stop):
            try:
                LOOP.run_until_complete(self._run_code(source))
            except (SystemExit, KeyboardInterrupt) as error:
                # A task has raised these, which asyncio does not keep in the task.
                self._end_with(error)

        assert self._verdict
        return self._verdict

    async def _run_code(self, source: str) -> None:
        variables = vars(library.new_main_module())
        variables.update({name: self._tool(name) for name in self._tools})
        # Models often forget this import.
        variables.update(ToolError=ToolError, asyncio=asyncio)

        try:
            self._main = program.load(source, variables)
            value, self.last_line = await self._main or (None, None)
        except BaseException as error:  # noqa: BLE001 - every error of the code is a result
            self._end_with(error)
        self._return(value)

    def _tool(self, name: str) -> Callable[..., Coroutine[Any, Any, Any]]:
        async def call(arguments: bytes, keywords: bytes, line: int | None) -> Any:
            return await self._open_call(
                Call(name, arguments, keywords, line, LOOP.create_future())
            )

        # Not `async`, so that a bad argument fails at the line of the call.
        def tool(*arguments: object, **keywords: object) -> Coroutine[Any, Any, Any]:
            positional = values.encode(arguments, f"in the call to `{name}`, arguments")
            named = values.encode(keywords, f"in the call to `{name}`, keywords")

            line = current_line()
            if len(self._coroutines) == CALLS_MAX:
                self._exceed(f"made more than the limit of {CALLS_MAX} tool calls")

            coroutine = call(positional, named, line)
            self._coroutines.append((coroutine, line))
            return coroutine

        for function in (tool, call):
            function.__name__ = function.__qualname__ = name
        vars(inspect)["markcoroutinefunction"](tool)
        return tool

    def _open_call(self, call: Call) -> Future:
        self._open[self._call_count] = call
        self._call_count += 1
        self.last_line = call.line
        return call.result

    def _deliver_round(self) -> bool:
        """Completes the open calls from the next round, or else asks for their results."""
        self._open = {number: call for number, call in self._open.items() if not call.result.done()}
        if not self._open:
            return False
        if not self._rounds:
            calls = b",".join(call.encode(number) for number, call in self._open.items())
            self._stop("calls", b"[%b]" % calls)

        recorded = self._rounds.popleft()
        determinism.clock.advance_to(recorded["clock_ms"] * 1_000_000)
        for result in recorded["results"]:
            call = self._open.pop(result["call"], None)
            if not call or not call.matches(result):
                self._report_mismatch(result, call)

            if result.get("error") is None:
                call.result.set_result(result.get("value"))
            else:
                call.result.set_exception(ToolError(result["error"]))
        return True

    def _return(self, value: object) -> NoReturn:
        if forgotten := self._find_forgotten():
            self._fail(forgotten)

        try:
            encoded = values.encode(value, "value")
        except Exception as error:  # noqa: BLE001 - the value's own methods may raise anything
            self._fail(describe(error, self._tools)._replace(line=self.last_line))

        self._check_rounds_are_used()
        self._stop("value", encoded)

    def _end_with(self, error: BaseException) -> NoReturn:
        if isinstance(error, SystemExit) and not error.code:
            self._return(None)
        self._fail(describe(error, self._tools))

    def _note_forgotten(self, coroutine: Any) -> None:
        """CPython calls this when it destroys a coroutine that has never started."""
        [(file, line, _function)] = coroutine.cr_origin
        if file == program.FILE:
            self._forgotten = self._forgotten or _never_awaited(coroutine, line)

    def _find_forgotten(self) -> Failure | None:
        """Finds work that the code has asked for, and that its end would silently drop."""
        coroutine: Any
        for coroutine, line in self._coroutines:
            if not has_started(coroutine):
                return _never_awaited(coroutine, line)

        has_open_calls = any(not call.result.done() for call in self._open.values())
        for task in LOOP.tasks:
            coroutine = task.get_coro()
            if task.done() or task.cancelling() or not getattr(coroutine, "cr_origin", None):
                continue

            [(file, line, _function)] = coroutine.cr_origin
            is_dropped = not has_started(coroutine) or (has_open_calls and not task.is_awaited)
            if file == program.FILE and is_dropped:
                return _never_awaited(coroutine, line)
        return self._forgotten

    def _report_deadlock(self) -> NoReturn:
        message = (
            "the code waits for something that can never happen: no tool call or timer is open"
        )
        self._fail(Failure("DeadlockError", message, waiting_line(self._main)))

    def _report_mismatch(self, recorded: dict[str, Any], call: Call | None) -> NoReturn:
        if not call:
            made = "has not made it"
        elif call.tool == recorded["tool"]:
            made = f"passes other arguments on line {call.line}"
        else:
            made = f"calls `{call.tool}` on line {call.line}"

        reason = (
            f"call {recorded['call']} is recorded for `{recorded['tool']}`, but the code {made}"
        )
        self._stop("mismatch", _encode(reason))

    def _exceed(self, what: str) -> NoReturn:
        self._fail(Failure("LimitError", f"the code {what}", current_line()))

    def _fail(self, failure: Failure) -> NoReturn:
        # A longer request leaves less memory, so a replay may reach that limit earlier.
        if failure.type != "LimitError":
            self._check_rounds_are_used()
        self._stop("error", _encode(failure.to_json()))

    def _check_rounds_are_used(self) -> None:
        for unused in self._rounds:
            for result in unused["results"]:
                self._report_mismatch(result, None)

    def _stop(self, field: str, content: bytes) -> NoReturn:
        self._verdict = self._verdict or (field, content)
        self.output.is_sealed = LOOP.is_stopped = True
        raise Stop


def _never_awaited(coroutine: Any, line: int | None) -> Failure:
    message = f"the code ended without waiting for `{coroutine.__name__}(...)`; add `await`"
    return Failure("MissingAwaitError", message, line)
