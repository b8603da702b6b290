"""Follows a hosted interpreter, whose writes never leave its node and so pass no proxy.

A node drops log lines beyond a hundred a second, so the interpreter posts its lines to the checker:

- `REPLAY_URL/log/TASK/ATTEMPT/N`, where N counts the attempt's earlier lines. Requests may overtake
  each other.
- An attempt begins with a request without lines. It waits for that answer, and so does each step.

Before it answers, the checker reads the journal. The entries that are new count as one write of the
latest attempt, which the checker may then end.
"""

import asyncio
import json
import re
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from .checks import OBSERVATIONS, Event
from .moved_cancels import LAST_WAIT
from .processes import OnEvent
from .trials import Trial
from .turns import Write
from .wire import Json, Node, read_message

T = TypeVar("T", bound=Trial)

POSTED = re.compile(rb"POST /log/(\w+)/(\d+)/(\d+) ")
# The node keeps idle connections, and would use them for the next server on the same port.
ANSWER = b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n"
LEDGER_NOTES = ("$cancel", "$overdue", "$upgraded", "$unread/")


@dataclass
class Cursor:
    """How far the checker has read one journal."""

    # The names that a write has had.
    known: set[str]
    seq: int = 0
    # The latest attempt that has begun.
    attempt: int = 0
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class HostedLog(Generic[T]):
    """`on_commit` gets a write, and the token of its attempt's lease unless that has ended."""

    def __init__(
        self,
        node: Node,
        trial_of: Callable[[str], Awaitable[T]],
        on_event: OnEvent,
        on_commit: Callable[[T, Write, int | None], Awaitable[None]],
    ) -> None:
        self._node = node
        self._trial_of = trial_of
        self._on_event = on_event
        self._on_commit = on_commit
        self._cursors: dict[str, Cursor] = {}
        self._next: dict[tuple[str, int], int] = defaultdict(int)
        self._early: dict[tuple[str, int, int], Event] = {}

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            head, body = await read_message(reader)
            posted = POSTED.match(head)
            assert posted, head
            task = posted[1].decode()
            attempt = int(posted[2])

            events = [Event(*json.loads(line)[2:]) for line in body.splitlines()]
            self._add(task, attempt, int(posted[3]), events)
            if not events or any(event.kind in ("run", *OBSERVATIONS) for event in events):
                await self.read_journal(await self._trial_of(task), attempt)
            writer.write(ANSWER)

    def _add(self, task: str, attempt: int, first: int, events: list[Event]) -> None:
        """Passes on the lines of each attempt in their order."""
        for number, event in enumerate(events, first):
            self._early[task, attempt, number] = event
        while due := self._early.pop((task, attempt, self._next[task, attempt]), None):
            self._next[task, attempt] += 1
            self._on_event(task, attempt, due)

    async def read_journal(self, trial: T, begun: int = 0) -> None:
        """`begun` is an attempt that is known to have begun. If it is new, it has written nothing."""
        known = {entry["name"] for _, entries in trial.writes for entry in entries}
        cursor = self._cursors.setdefault(trial.id, Cursor(known))
        path = f"/v1/tasks/{trial.id}"

        async with cursor.lock:
            page = await self._node.send("GET", f"{path}/journal?after={cursor.seq}")
            entries = [one for entry in page["entries"] for one in _as_written(entry, cursor)]
            write = Write(cursor.attempt, entries)
            cursor.attempt = max(cursor.attempt, begun)
            if not entries:
                return

            task = await self._node.send("GET", path)
            lease = task.get("lease") if task["attempts"] == write.attempt else None
            await self._on_commit(trial, write, lease and lease["token"])


def _as_written(entry: Json, cursor: Cursor) -> list[Json]:
    """The entries of a worker's write that a change of the journal stands for."""
    name = entry["name"]
    cursor.seq = entry["seq"]

    if name == "$rewound" and cursor.attempt:
        # A cancel has moved, which has removed the attempt's last notes.
        cursor.known.discard("$interrupted")
        return [{"name": LAST_WAIT + entry["value"]["text"]}, {"name": "$interrupted"}]

    is_signal = entry["kind"] == "signal"
    is_early = is_signal and entry.get("settled") == entry["created"]
    if name in cursor.known or is_early or name.startswith(LEDGER_NOTES) or not cursor.attempt:
        return []

    cursor.known.add(name)
    # The journal does not show the values of a save.
    return [{"name": name.replace("$tried/", "$failed/1/"), "signal": is_signal, "state": {}}]
