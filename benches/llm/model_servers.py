"""Mock OpenAI-compatible model servers. One process serves them all, to leave the CPU to routers.

Usage: model_servers.py COUNT SPEED_UP

Prints the servers' URLs as one line of JSON. A reply is a stream of two chunks: one when the missed
blocks are computed, and one after the last token. The second names the server and its cache hits.
The servers also read OpenAI's responses and Anthropic's messages, and give them the same reply.
"""

import asyncio
import json
import socket
import sys
from typing import Any

from aiohttp import web

from traces import CACHE_BLOCKS, MISS_SECONDS, TOKEN_SECONDS, Cache, split

# Far above the largest prompt of a published trace.
_BODY_BYTES_MAX = 64 << 20
# Each API's path, with its field for the length of the reply.
_LENGTH_FIELDS = {
    "/v1/chat/completions": "max_completion_tokens",
    "/v1/responses": "max_output_tokens",
    "/v1/messages": "max_tokens",
}


class ModelServer:
    """Runs any number of requests at once, and is no slower for it."""

    def __init__(self, index: int, speed_up: float) -> None:
        self._index = index
        self._speed_up = speed_up
        self._cache = Cache(CACHE_BLOCKS)

    async def complete(self, request: web.Request) -> web.StreamResponse:
        body = json.loads(await request.read())
        blocks = split(_prompt(body))
        hits = self._cache.admit(blocks)
        prefill_seconds = (len(blocks) - hits) * MISS_SECONDS
        decode_seconds = body[_LENGTH_FIELDS[request.path]] * TOKEN_SECONDS

        await asyncio.sleep(prefill_seconds / self._speed_up)
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        await response.write(_chunk("first", finish_reason=None))

        await asyncio.sleep(decode_seconds / self._speed_up)
        outcome = {
            "server": self._index,
            "blocks": len(blocks),
            "hits": hits,
            "work_seconds": prefill_seconds + decode_seconds,
        }
        last = _chunk(" last", finish_reason="length", outcome=outcome)
        await response.write_eof(last + b"data: [DONE]\n\n")
        return response


def _prompt(body: Any) -> str:
    """Joins the texts in the order in which a model reads them, whatever their order in the body."""
    tools = [tool.get("function", tool)["description"] for tool in body.get("tools", [])]
    system = body.get("system") or body.get("instructions") or ""
    messages = [message["content"] for message in body.get("messages") or body["input"]]
    return "".join([*tools, system, *messages])


def _chunk(text: str, finish_reason: str | None, **fields: Any) -> bytes:
    choice = {"index": 0, "delta": {"content": text}, "finish_reason": finish_reason}
    chunk = {"object": "chat.completion.chunk", "choices": [choice], **fields}
    return f"data: {json.dumps(chunk)}\n\n".encode()


async def _describe(_request: web.Request) -> web.Response:
    """Answers sglang-router's health checks and its questions about the model."""
    return web.json_response({})


async def main(count: int, speed_up: float) -> None:
    urls = []
    for index in range(count):
        app = web.Application(client_max_size=_BODY_BYTES_MAX)
        server = ModelServer(index, speed_up)
        for path in _LENGTH_FIELDS:
            app.router.add_post(path, server.complete)
        app.router.add_get("/{path:.*}", _describe)
        runner = web.AppRunner(app, access_log=None)
        await runner.setup()

        listener = socket.create_server(("127.0.0.1", 0))
        await web.SockSite(runner, listener).start()
        urls.append(f"http://127.0.0.1:{listener.getsockname()[1]}")

    print(json.dumps(urls), flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]), float(sys.argv[2])))
