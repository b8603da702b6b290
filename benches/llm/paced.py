"""The programs behind `streams.py`, which send tokens at a model's pace.

Usage: paced.py server
       paced.py worker URLS TOKEN CONCURRENCY

A message is `{"tokens": COUNT, "pause": SECONDS}`. Each token holds the time at which it was made.
"""

import asyncio
import json
import socket
import sys
import time
from collections.abc import AsyncIterator, Mapping

from aiohttp import web


async def tokens(request: Mapping[str, float]) -> AsyncIterator[str]:
    start = time.monotonic()
    for number in range(int(request["tokens"])):
        await asyncio.sleep(start + number * request["pause"] - time.monotonic())
        yield f"made={time.monotonic():.6f}"


async def _complete(request: web.Request) -> web.StreamResponse:
    asked = json.loads((await request.json())["messages"][0]["content"])
    response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await response.prepare(request)

    async for token in tokens(asked):
        choice = {"index": 0, "delta": {"content": token}, "finish_reason": None}
        chunk = {"object": "chat.completion.chunk", "choices": [choice]}
        await response.write(f"data: {json.dumps(chunk)}\n\n".encode())
    await response.write_eof(b"data: [DONE]\n\n")
    return response


async def _describe(_request: web.Request) -> web.Response:
    """Answers sglang-router's health checks and its questions about the model."""
    return web.json_response({})


async def serve() -> None:
    """Prints the URL of an OpenAI-compatible server, as JSON."""
    app = web.Application()
    app.router.add_post("/v1/chat/completions", _complete)
    app.router.add_get("/{path:.*}", _describe)
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()

    listener = socket.create_server(("127.0.0.1", 0))
    await web.SockSite(runner, listener).start()
    print(json.dumps(f"http://127.0.0.1:{listener.getsockname()[1]}"), flush=True)
    await asyncio.Event().wait()


def work(urls: str, token: str, concurrency: int) -> None:
    # Only the worker has a client on its path, and that may be an earlier release's.
    from quorate import Job, Worker

    worker = Worker(urls, token=token, concurrency=concurrency)

    @worker.session("chat")
    async def chat(job: Job, message: dict[str, float]) -> None:
        async def model() -> None:
            async for made in tokens(message):
                job.emit(made)

        await job.step("model", model)

    worker.run()


if __name__ == "__main__":
    if sys.argv[1] == "server":
        asyncio.run(serve())
    else:
        work(sys.argv[2], sys.argv[3], int(sys.argv[4]))
