"""Parses server-sent events."""

import json
from collections.abc import AsyncGenerator, Callable
from typing import Any, TypeVar

import aiohttp

from ._errors import MALFORMED, foreign, from_problem

T = TypeVar("T")

CONTENT_TYPE = "text/event-stream"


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
