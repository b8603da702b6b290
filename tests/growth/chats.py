"""The chats' content, which follows from their names, and the worker that writes it."""

import base64
import hashlib
from typing import Any

from quorate import Job, Worker

ITEM_BYTES = 1_000
EVENTS = 10
EVENT_BYTES = 200


def text(seed: str, size: int) -> str:
    """Text that does not compress, so that the disk holds as much as was written."""
    return base64.b64encode(hashlib.shake_128(seed.encode()).digest(size)).decode()[:size]


def items(chat: str, start: int, count: int) -> list[str]:
    return [text(f"{chat} item {nth}", ITEM_BYTES) for nth in range(start, start + count)]


def events(chat: str, turn: int) -> list[str]:
    return [text(f"{chat} event {turn} {nth}", EVENT_BYTES) for nth in range(EVENTS)]


async def take_turn(job: Job, message: dict[str, Any]) -> int:
    """Appends `count` items, once it has checked that the history ends with item `start` - 1."""
    assert job.session
    start = message["start"]
    last = await job.state.get("history", [], last=1)
    if last != items(job.session, start - 1, min(start, 1)):
        raise ValueError(f"the history of {job.session} does not end before item {start}")

    for item in items(job.session, start, message["count"]):
        job.state.append("history", item)
    for event in events(job.session, message["turn"]):
        job.emit(event)
    return int(start + message["count"])


if __name__ == "__main__":
    worker = Worker(concurrency=64)
    worker.session("chat")(take_turn)
    worker.run()
