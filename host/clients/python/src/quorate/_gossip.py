"""Gossip keys, which every node reads and writes without a quorum."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any, Self, cast

from ._connection import Connection
from ._durations import Duration, milliseconds
from ._errors import NotFoundError
from ._transport import CONNECTED, segment
from ._values import Payload, encode, from_inline, from_json, shaped


@dataclass(frozen=True)
class GossipEntry:
    """A gossip key with its `values`: several after concurrent writes, and none once deleted.

    A write that passes `clock` replaces exactly these values.
    """

    key: str
    values: list[Payload]
    clock: str

    @classmethod
    def parse(cls, record: dict[str, Any]) -> Self:
        shaped(record, key=str, values=list, clock=str)
        values = [Payload(from_inline(value)) for value in record["values"]]
        return cls(record["key"], values, record["clock"])


@dataclass(frozen=True)
class GossipWritten:
    """The number of values that a key has after a write, and the `clock` for the next write.

    `clock` is `None` if the key has other values, which have to be read first.
    """

    siblings: int
    clock: str | None

    @classmethod
    def parse(cls, record: dict[str, Any]) -> Self:
        return cls(shaped(record, siblings=int)["siblings"], record.get("clock"))


class Gossip(Connection):
    async def gossip_get(self, key: str) -> GossipEntry | None:
        """Reads a gossip key at one node. Returns `None` if the key has no value there."""
        try:
            path = f"/v1/gossip/{segment(key)}"
            return await self._http.json("GET", path, GossipEntry.parse, query=self._scope())
        except NotFoundError:
            return None

    async def gossip_put(
        self,
        key: str,
        value: object,
        *,
        clock: str | None = None,
        lww: bool = False,
        ttl: Duration | None = None,
    ) -> GossipWritten:
        """Writes a gossip key, in place of the node's values, or only of those read with `clock`.

        Concurrent writes at other nodes become siblings. With `lww`, the last writer wins instead.
        """
        query = self._scope(clock=clock, lww=lww or None, ttl_ms=milliseconds("ttl", ttl))
        data, content_type = encode(value)
        path, parse = f"/v1/gossip/{segment(key)}", from_json(GossipWritten.parse)
        return await self._http.fetch(
            "PUT", path, parse, data, query=query, content_type=content_type, once=True
        )

    async def gossip_delete(self, key: str, *, clock: str | None = None) -> GossipWritten:
        """Deletes the values that were read with `clock`, or all that the node holds.

        `key` is one key, not a pattern, and need not exist.
        """
        path, query = f"/v1/gossip/{segment(key)}", self._scope(clock=clock)
        return await self._http.json("DELETE", path, GossipWritten.parse, query=query, once=True)

    async def gossip_keys(self, prefix: str = "") -> list[GossipEntry]:
        """Lists one node's gossip keys under a prefix, in order."""
        entries = self._pages("/v1/gossip", "entries", GossipEntry.parse, prefix=prefix)
        return [entry async for entry in entries]

    async def gossip_watch(
        self, prefix: str = "", *, initial: bool = False
    ) -> AsyncGenerator[GossipEntry, None]:
        """Returns each new state of the gossip keys under a prefix; with `initial`, all keys first.

        A deleted key has no `values`. Gossip keys have no history, so after a lost connection the
        iterator reports the current keys, and the deletion of those that it had reported.
        """
        changes = self._gossip_changes(prefix, initial)
        await anext(changes)
        return cast(AsyncGenerator[GossipEntry, None], changes)

    async def _gossip_changes(
        self, prefix: str, initial: bool
    ) -> AsyncGenerator[GossipEntry | None, None]:
        """Yields `None` once, when the watch has begun."""

        def parse(name: str, _: str, data: Any) -> GossipEntry | str | None:
            if name in ("put", "deleted"):
                return GossipEntry.parse(data)
            return name if name == CONNECTED else None

        query = self._scope(prefix=prefix, initial=initial)
        # The clock of each reported key that has a value.
        reported: dict[str, str] = {}
        begun = False
        events = self._http.events("/v1/gossip:watch", query, parse, patient=lambda: begun)
        async with aclosing(events):
            async for event in events:
                if isinstance(event, GossipEntry):
                    reported[event.key] = event.clock
                    if not event.values:
                        del reported[event.key]
                    yield event
                elif not begun:
                    begun = query["initial"] = True
                    yield None
                elif reported:
                    present = {entry.key for entry in await self.gossip_keys(prefix)}
                    for key in sorted(reported.keys() - present):
                        yield GossipEntry(key, [], reported.pop(key))
