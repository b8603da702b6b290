"""A mock OpenAI-compatible server whose replies can be verified token by token.

Usage: upstream.py JOURNAL

Prints its URL. It appends the id of each request to the journal before it answers, so the journal
outlives a SIGKILL. The prompt is an `Order` as JSON. `POST /release` continues all paused requests.
"""

import asyncio
import hashlib
import json
import socket
import sys
from dataclasses import dataclass
from enum import StrEnum
from typing import BinaryIO

from aiohttp import web

TOKENS = 12
_TOKEN_SECONDS = 0.005


class Pause(StrEnum):
    """The place at which a request waits to be released."""

    BEFORE_HEAD = "before-head"
    MID_STREAM = "mid-stream"


class Fault(StrEnum):
    """A wrong reply that is well-formed, which the checker must find."""

    DROPS_TOKEN = "drops-token"
    REPEATS_TOKEN = "repeats-token"
    ENDS_EARLY = "ends-early"


@dataclass(frozen=True)
class Order:
    id: str
    pause: Pause | None = None
    fault: Fault | None = None

    def tokens(self) -> list[str]:
        """The correct reply, which differs from that of any other request."""
        texts = (f"{self.id}/{index}".encode() for index in range(TOKENS))
        return [hashlib.sha256(text).hexdigest()[:8] for text in texts]


class Upstream:
    def __init__(self, journal: BinaryIO) -> None:
        self._journal = journal
        self._released = asyncio.Event()

    async def complete(self, request: web.Request) -> web.StreamResponse:
        body = await request.json()
        order = Order(**json.loads(body["messages"][0]["content"]))
        released = self._released
        self._journal.write(f"{order.id}\n".encode())

        if order.pause == Pause.BEFORE_HEAD:
            await released.wait()
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)

        for index, token in enumerate(_with_fault(order.tokens(), order.fault)):
            if order.pause == Pause.MID_STREAM and index == TOKENS // 2:
                await released.wait()
            choice = {"index": 0, "delta": {"content": token}, "finish_reason": None}
            chunk = {"id": order.id, "object": "chat.completion.chunk", "choices": [choice]}
            await response.write(f"data: {json.dumps(chunk)}\n\n".encode())
            await asyncio.sleep(_TOKEN_SECONDS)

        await response.write_eof(b"data: [DONE]\n\n")
        return response

    async def release(self, _request: web.Request) -> web.Response:
        self._released.set()
        self._released = asyncio.Event()
        return web.Response()


def _with_fault(tokens: list[str], fault: Fault | None) -> list[str]:
    match fault:
        case Fault.DROPS_TOKEN:
            return tokens[:3] + tokens[4:]
        case Fault.REPEATS_TOKEN:
            return tokens[:4] + tokens[3:]
        case Fault.ENDS_EARLY:
            return tokens[:-1]
        case None:
            return tokens


def main(journal_path: str) -> None:
    with open(journal_path, "ab", buffering=0) as journal:
        upstream = Upstream(journal)
        app = web.Application()
        app.router.add_post("/v1/chat/completions", upstream.complete)
        app.router.add_post("/release", upstream.release)

        listener = socket.create_server(("127.0.0.1", 0))
        print(f"http://127.0.0.1:{listener.getsockname()[1]}", flush=True)
        web.run_app(app, sock=listener, print=None, access_log=None)


if __name__ == "__main__":
    main(sys.argv[1])
