"""The outside world: a bank and a model. Neither deduplicates, so each request is an effect."""

import asyncio
import json
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from aiohttp import web

from .effects import Effects
from .gates import Gates

# The time between a payment and its receipt, in which a step that is cut would pay again.
_BANK_SECONDS = 2


class Bank:
    def __init__(self, effects: Effects, gates: Gates) -> None:
        self._effects = effects
        self._gates = gates

    async def pay(self, request: web.Request) -> web.StreamResponse:
        payment = await request.text()
        self._effects.record(payment)

        await self._gates.pass_through(payment)
        await asyncio.sleep(_BANK_SECONDS)
        return web.json_response({"receipt": payment})


@dataclass(frozen=True)
class Reply:
    """What the model streams, and over how much time. `calls` has arguments by the tool's name."""

    effect: str
    seconds: float
    tokens: list[str] = field(default_factory=list)
    calls: dict[str, object] = field(default_factory=dict)


class Model:
    """An OpenAI-compatible server. Each application adds a script under the name of its model."""

    def __init__(self, effects: Effects, gates: Gates, closing: asyncio.Event) -> None:
        self.scripts: dict[str, Callable[[Any], Reply]] = {}
        # The replies in progress, by the server's URL and the model's name.
        self.running: Counter[tuple[str, str]] = Counter()
        # The names of the models that have an outage.
        self.down: set[str] = set()
        self._effects = effects
        self._gates = gates
        self._closing = closing

    async def complete(self, request: web.Request) -> web.StreamResponse:
        body = await request.json()
        reply = self.scripts[body["model"]](body)
        self._effects.record(reply.effect)

        place = (f"http://{request.host}", body["model"])
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        self.running[place] += 1
        # The caller reports a reply that was cut.
        with suppress(ConnectionError):
            await response.prepare(request)
            await self._stream(reply, response)

        self.running[place] -= 1
        return response

    async def _stream(self, reply: Reply, response: web.StreamResponse) -> None:
        deltas: list[object] = [{"content": token} for token in reply.tokens]
        for index, (tool, arguments) in enumerate(reply.calls.items()):
            function = {"name": tool, "arguments": json.dumps(arguments)}
            call = {"index": index, "id": f"{reply.effect}/{index}", "function": function}
            deltas.append({"tool_calls": [call | {"type": "function"}]})

        for delta in deltas:
            # After the last event, a slow reply would only prolong the run.
            if not self._closing.is_set():
                await asyncio.sleep(reply.seconds / len(deltas))
            await response.write(_chunk(delta, None))

        await self._gates.pass_through(reply.effect)
        last = _chunk({}, "tool_calls" if reply.calls else "stop")
        await response.write_eof(last + b"data: [DONE]\n\n")


def _chunk(delta: object, finish_reason: str | None) -> bytes:
    envelope = {"id": "1", "object": "chat.completion.chunk", "created": 1, "model": "mock"}
    choice = {"index": 0, "delta": delta, "finish_reason": finish_reason}
    return f"data: {json.dumps(envelope | {'choices': [choice]})}\n\n".encode()
