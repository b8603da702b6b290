"""The outside world: a bank and a model. Neither deduplicates, so each request is an effect."""

import asyncio
import json
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any

from aiohttp import web

from .effects import Effects
from .gates import Gates
from .verdict import Verdict

# The time between a payment and its receipt, in which a step that is cut would pay again.
_BANK_SECONDS = 2
# The time before a slow server's head. The other servers send theirs at once.
_SLOW_SECONDS = 2
# A rate-limited server admits one of this many requests.
_ADMITTED_ONE_IN = 4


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
    """Replies in OpenAI's format. Each application adds a script under the name of its model."""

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


class Trouble(Enum):
    RATE_LIMITED = auto()
    SLOW = auto()


class ModelServer:
    """A server that has some of the models, and fails the run if it is asked for another."""

    def __init__(
        self,
        name: str,
        models: Sequence[str],
        trouble: Trouble | None,
        model: Model,
        verdict: Verdict,
        closing: asyncio.Event,
    ) -> None:
        self.name = name
        self.models = models
        self.admitted = 0
        self.refused = 0
        self._trouble = trouble
        self._model = model
        self._verdict = verdict
        self._closing = closing

    async def complete(self, request: web.Request) -> web.StreamResponse:
        wanted = (await request.json())["model"]
        if wanted not in self.models:
            # It answers all the same, as llama.cpp does, so the caller would notice nothing.
            self._verdict.fail("models", f"a request for {wanted} reached {self.name}")

        position = self.admitted + self.refused + 1
        if self._trouble is Trouble.RATE_LIMITED and position % _ADMITTED_ONE_IN != 0:
            self.refused += 1
            error = {"error": {"message": "rate limit reached"}}
            return web.json_response(error, status=429, headers={"Retry-After": "1"})

        self.admitted += 1
        if self._trouble is Trouble.SLOW and not self._closing.is_set():
            await asyncio.sleep(_SLOW_SECONDS)
        return await self._model.complete(request)


def _chunk(delta: object, finish_reason: str | None) -> bytes:
    envelope = {"id": "1", "object": "chat.completion.chunk", "created": 1, "model": "mock"}
    choice = {"index": 0, "delta": delta, "finish_reason": finish_reason}
    return f"data: {json.dumps(envelope | {'choices': [choice]})}\n\n".encode()
