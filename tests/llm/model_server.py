"""A mock model server for OpenAI's chat and responses and Anthropic's messages, streamed or not.

The last message of a request is its id. The reply has the tokens of the `Order` with that id.
"""

import asyncio
import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from aiohttp import web

from upstream import TOKENS, Order

# One of this many refusals has `Retry-After`. If all had it, the server would get few requests.
_RETRY_AFTER_ONE_IN = 4


@dataclass(frozen=True)
class Arrival:
    id: str
    model: str
    has_credential: bool


@dataclass
class ModelServer:
    """Answers for a model that it does not have too, as llama.cpp does."""

    name: str
    models: Sequence[str]
    is_rate_limited: bool = False
    is_backup: bool = False
    reply_seconds: float = 0.4
    arrivals: list[Arrival] = field(default_factory=list)
    # The replies in progress.
    running: int = 0

    async def handle(self, request: web.Request) -> web.StreamResponse:
        body = await request.json()
        messages = body.get("messages") or body["input"]
        order = Order(messages[-1]["content"])
        has_credential = "Authorization" in request.headers or "x-api-key" in request.headers
        self.arrivals.append(Arrival(order.id, body["model"], has_credential))

        if self.is_rate_limited:
            return self._refuse()

        self.running += 1
        try:
            if body.get("stream"):
                return await self._stream(request, order.tokens())

            await asyncio.sleep(self.reply_seconds)
            return web.json_response(_whole_reply(request.path, "".join(order.tokens())))
        finally:
            self.running -= 1

    def _refuse(self) -> web.Response:
        response = web.json_response({"error": {"message": "rate limit reached"}}, status=429)
        if len(self.arrivals) % _RETRY_AFTER_ONE_IN == 0:
            response.headers["Retry-After"] = "1"
        return response

    async def _stream(self, request: web.Request, tokens: list[str]) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)

        for token in tokens:
            await asyncio.sleep(self.reply_seconds / TOKENS)
            await response.write(_event(request.path, token).encode())

        await response.write_eof()
        return response


def _whole_reply(path: str, text: str) -> dict[str, Any]:
    match path:
        case "/v1/chat/completions":
            return {"choices": [{"index": 0, "message": {"role": "assistant", "content": text}}]}
        case "/v1/responses":
            content = [{"type": "output_text", "text": text}]
            return {"output": [{"type": "message", "role": "assistant", "content": content}]}
        case "/v1/messages":
            return {"type": "message", "content": [{"type": "text", "text": text}]}
    raise web.HTTPNotFound


def _event(path: str, token: str) -> str:
    data: dict[str, Any]
    match path:
        case "/v1/chat/completions":
            data = {"choices": [{"index": 0, "delta": {"content": token}}]}
            return f"data: {json.dumps(data)}\n\n"
        case "/v1/responses":
            data = {"type": "response.output_text.delta", "delta": token}
        case "/v1/messages":
            delta = {"type": "text_delta", "text": token}
            data = {"type": "content_block_delta", "index": 0, "delta": delta}
        case _:
            raise web.HTTPNotFound
    return f"event: {data['type']}\ndata: {json.dumps(data)}\n\n"
