"""Reads the events of a task or a session."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any, Self

from ._durations import invalid
from ._transport import Transport
from ._values import Payload, from_inline, is_count, shaped

_KINDS = ("data", "drop", "end")
# The API's limit on `last_turns`.
_LAST_TURNS_MAX = 40


@dataclass(frozen=True)
class Event(Payload):
    """An event of a task or a session. To resume after it, pass its `offset` as `after`.

    The `kind` `data` is a value that `task` has emitted. `drop` withdraws the events of a failed
    step or attempt: `dropped` has the first and last offset of each range. `end` says that `task`
    has ended in `state`, with an `error` if it is a dead letter.
    """

    offset: int
    kind: str
    task: str | None
    dropped: list[tuple[int, int]]
    state: str | None
    error: str | None

    @classmethod
    def parse(cls, record: dict[str, Any]) -> Self:
        shaped(record, offset=int, kind=str)
        return cls(
            data=from_inline(record["data"]) if "data" in record else b"",
            offset=record["offset"],
            kind=record["kind"],
            task=record.get("task"),
            dropped=[(first, last) for first, last in record.get("dropped", [])],
            state=record.get("state"),
            error=record.get("error"),
        )

    def json(self) -> Any:
        """The emitted value, or `None` for the other kinds."""
        return super().json() if self.kind == "data" else None

    def drops(self, offset: int) -> bool:
        """Whether this event withdraws the one at `offset`."""
        return any(first <= offset <= last for first, last in self.dropped)


async def read_events(
    http: Transport,
    path: str,
    scope: dict[str, Any],
    after: int,
    follow: bool,
    last_turns: int | None = None,
) -> AsyncGenerator[Event, None]:
    """Like a watch, a reader that follows outlasts any outage once it has begun."""
    if not isinstance(after, int) or after < 0:
        raise invalid("after", "an event's offset, or 0", after)
    if not (last_turns is None or (is_count(last_turns) and last_turns <= _LAST_TURNS_MAX)):
        raise invalid("last_turns", f"an integer from 0 to {_LAST_TURNS_MAX}", last_turns)

    # At the node, any offset overrides `last_turns`: also 0, and the one of a reconnect.
    start = {"after": after} if after or last_turns is None else {"last_turns": last_turns}
    query = scope | start | {"follow": bool(follow)}
    has_begun = False

    def parse(name: str, _: str, data: Any) -> Event | None:
        nonlocal has_begun
        has_begun = True
        if name == "start":
            query["after"] = data["offset"]
        return Event.parse(data) if name in _KINDS else None

    events = http.events(path, query, parse, patient=lambda: follow and has_begun, ends=not follow)
    async with aclosing(events):
        async for event in events:
            query["after"] = event.offset
            yield event
