"""A `Link` to a cluster that is only a few dictionaries, and whose time the test controls."""

import asyncio
import copy
import hashlib
from collections.abc import Callable

from quorate._errors import ConflictError
from quorate._values import from_inline
from quorate._workflow.link import Json


class MemoryLink:
    """Has one task, with steps, sleeps and events."""

    def __init__(self) -> None:
        self.entries: dict[str, Json] = {}
        self.blobs: dict[str, bytes] = {}
        self.stored_events: list[Json] = []
        self.published: asyncio.Queue[bytes] = asyncio.Queue()
        # The token of the lease, or `None` while the task is suspended.
        self.token: int | None = None
        self._leases = 0
        self._seq = 0

    def lease(self) -> int:
        self._leases += 1
        self.token = self._leases
        return self.token

    def fire_timer(self, name: str) -> None:
        self._put(self.entries[name] | {"settled": self.entries[name]["due"]})

    async def read(self, task: str, after: int) -> Json:
        changed = [entry for entry in self.entries.values() if entry["seq"] > after]
        return {"entries": copy.deepcopy(changed), "more": False}

    async def write(self, body: Json, size: int) -> Json:
        if body["token"] != self.token:
            raise ConflictError("the lease has ended", "conflict")

        self.stored_events += body.get("events", [])
        for fields in body["entries"]:
            entry = {"name": fields["name"], "created": 0}
            if "sleep_ms" in fields:
                self._put(entry | {"kind": "sleep", "due": fields["sleep_ms"] * 1000})
            else:
                self._put(entry | {"kind": "step", "settled": 0, "value": fields["value"]})

        if wait := body.get("suspend"):
            settled = sum("settled" in self.entries[name] for name in wait["on"])
            if settled < wait["need"]:
                self.token = None
        return await self.read(body["task"], body["after"]) | {"suspended": self.token is None}

    async def holds_lease(self, task: str, token: int) -> bool:
        return token == self.token

    async def publish(self, task: str, body: Json) -> Json:
        events = body.get("events", [])
        for event in events:
            self.published.put_nowait(from_inline(event["data"]))

        return {
            "next": max((event["seq"] for event in events), default=0) + 1,
            "stored_outside_steps": sum(not event["in_step"] for event in self.stored_events),
        }

    async def read_state(self, task: str, query: Json) -> Json:
        raise AssertionError("the task is no turn")

    async def put_blob(self, data: bytes) -> str:
        sha256 = hashlib.sha256(data).hexdigest()
        self.blobs[sha256] = data
        return sha256

    async def get_blob(self, sha256: str) -> bytes:
        return self.blobs[sha256]

    def watch_cancel(self, task: str, on_cancelling: Callable[[], None]) -> None:
        pass

    def unwatch_cancel(self, on_cancelling: Callable[[], None]) -> None:
        pass

    def _put(self, entry: Json) -> None:
        self._seq += 1
        self.entries.pop(entry["name"], None)
        self.entries[entry["name"]] = entry | {"seq": self._seq}
