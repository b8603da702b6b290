"""The events of an agent's run, within the limits on their size."""

import json
from collections.abc import Iterable
from typing import Any

from .scope import Scope, digest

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
        self.job = scope.job
        self._source: dict[str, str] = {}
        if scope.call:
            run = digest(run_id or "")[:_RUN_CHARACTERS]
            self._source = {"parent": scope.call, "agent": agent, "run": run}

    def emit(self, type: str, **fields: object) -> None:
        self.job.emit({"type": type, **fields, **self._source})


def text_of(events: Iterable[object]) -> str:
    """Joins the tokens of an answer. An `event_stream_handler` may have emitted anything."""
    tokens = []
    for event in events:
        match event:
            case {"type": "text", "text": str(token)}:
                tokens.append(token)
    return "".join(tokens)


def describe_call(call: str, tool: str, args: object) -> dict[str, Any]:
    try:
        fits = len(json.dumps(args, allow_nan=False)) <= _ARGS_BYTES_MAX
    except ValueError:
        fits = False
    return {"call": call, "tool": tool, "args": args if fits else None}


class Tokens:
    """Emits the tokens of one response."""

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
