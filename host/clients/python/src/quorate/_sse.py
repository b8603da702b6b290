"""Parses server-sent events."""

import asyncio
import json
from collections.abc import AsyncGenerator, Callable
from typing import Any, TypeVar

import aiohttp

from ._errors import MALFORMED, foreign, from_problem

T = TypeVar("T")

CONTENT_TYPE = "text/event-stream"


class BufferedError(Exception):
    """A response's headers have arrived without the comment that the node sent with them."""


def expect_greeting(body: aiohttp.StreamReader, seconds: float) -> None:
    """Makes reads raise `BufferedError` unless the body starts within `seconds`."""

    def check() -> None:
        # The event loop reads its sockets before it runs timers, so its own stall is not blamed.
        if not body.is_eof() and body.total_bytes == 0:
            body.set_exception(BufferedError())

    asyncio.get_running_loop().call_later(seconds, check)


async def split(body: aiohttp.StreamReader) -> AsyncGenerator[bytes, None]:
    pending = bytearray()
    async for chunk in body.iter_any():
        # An event may have many MiB, so only the new bytes are searched.
        searched = max(len(pending) - 1, 0)
        pending += chunk
        if pending.find(b"\n\n", searched) < 0:
            continue

        *events, pending = pending.split(b"\n\n")
        for event in events:
            yield bytes(event)


def parse(event: bytes, convert: Callable[[str, str, Any], T]) -> T | None:
    """Converts an event's name, id and data. Raises a `problem`, and skips a comment."""
    try:
        lines = (line.partition(":") for line in event.decode().split("\n"))
        fields = {name: value.strip() for name, _, value in lines}
        if not any(fields):
            return None
        data = json.loads(fields["data"])
        if fields["event"] == "problem":
            raise from_problem(data)
        return convert(fields["event"], fields.get("id", ""), data)
    except MALFORMED:
        raise foreign(200, event) from None
