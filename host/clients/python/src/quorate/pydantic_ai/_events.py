"""Turns Pydantic AI's stream events into the small events of docs/guides/pydantic-ai.md."""

import json
from collections.abc import AsyncIterable, AsyncIterator, Iterable
from typing import Any

from pydantic_ai import messages

from ._scope import Scope, digest

# An event may have 64 KiB, and JSON takes up to 12 bytes for a character.
_TEXT_CHARACTERS_MAX = 4096
_ARGS_BYTES_MAX = 48 << 10
# A step may emit 1 MiB, of which a token's envelope takes about 50 bytes. So a long response gets
# this many events of one token, and then larger ones.
_SINGLE_TOKENS_MAX = 2048
_JOINED_CHARACTERS = 256
# Every token carries its run, which only has to differ from the others in the same tool call.
_RUN_CHARACTERS = 8


class Emitter:
    """Emits the events of one run of an agent."""

    def __init__(self, scope: Scope, agent: str, run_id: str | None) -> None:
        self._job = scope.job
        self._source: dict[str, str] = {}
        if scope.call:
            run = digest(run_id or "")[:_RUN_CHARACTERS]
            self._source = {"parent": scope.call, "agent": agent, "run": run}

    def emit(self, type: str, **fields: object) -> None:
        self._job.emit({"type": type, **fields, **self._source})


def text_of(events: Iterable[object]) -> str:
    """Joins the tokens of an answer. An `event_stream_handler` may have emitted anything."""
    tokens = []
    for event in events:
        match event:
            case {"type": "text", "text": str(token)}:
                tokens.append(token)
    return "".join(tokens)


def describe(call: messages.ToolCallPart) -> dict[str, Any]:
    args = call.args_as_dict()
    try:
        fits = len(json.dumps(args, allow_nan=False)) <= _ARGS_BYTES_MAX
    except ValueError:
        fits = False
    return {"call": call.tool_call_id, "tool": call.tool_name, "args": args if fits else None}


async def emitting(
    emitter: Emitter, events: AsyncIterable[messages.AgentStreamEvent]
) -> AsyncIterator[messages.AgentStreamEvent]:
    """Emits the events, and passes them on."""
    tokens = _Tokens(emitter)
    async for event in events:
        match event:
            case messages.PartStartEvent(part=messages.TextPart() as text):
                tokens.add("text", text.content)
            case messages.PartDeltaEvent(delta=messages.TextPartDelta() as more_text):
                tokens.add("text", more_text.content_delta)
            case messages.PartStartEvent(part=messages.ThinkingPart() as thought):
                tokens.add("thinking", thought.content)
            case messages.PartDeltaEvent(delta=messages.ThinkingPartDelta() as more_thought):
                tokens.add("thinking", more_thought.content_delta or "")
            case messages.FunctionToolCallEvent():
                emitter.emit("tool", **describe(event.part))
            case messages.FunctionToolResultEvent():
                emitter.emit("result", call=event.tool_call_id, outcome=event.part.outcome)
            case messages.ModelResponseRejectedEvent():
                tokens.flush()
                emitter.emit("rejected")
        yield event
    tokens.flush()


class _Tokens:
    def __init__(self, emitter: Emitter) -> None:
        self._emitter = emitter
        self._type = "text"
        self._text = ""
        self._emitted = 0

    def add(self, type: str, text: str) -> None:
        if type != self._type:
            self.flush()
            self._type = type

        self._text += text
        if self._emitted < _SINGLE_TOKENS_MAX or len(self._text) >= _JOINED_CHARACTERS:
            self.flush()

    def flush(self) -> None:
        for start in range(0, len(self._text), _TEXT_CHARACTERS_MAX):
            self._emitter.emit(self._type, text=self._text[start : start + _TEXT_CHARACTERS_MAX])
            self._emitted += 1
        self._text = ""
