"""Swarms: their members, their leaders and broadcasts."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Self

from ._calls import call_options
from ._connection import Connection
from ._durations import Duration, from_microseconds
from ._errors import NotFoundError
from ._transport import segment
from ._values import Broadcast, Payload, from_json, shaped


@dataclass(frozen=True)
class SwarmLeader:
    """A swarm's leader: its agent's name and id. Each new leader has a higher fencing `token`."""

    name: str
    agent: int
    token: int
    since: datetime


@dataclass(frozen=True)
class SwarmMember:
    """A member of a swarm: its agent's name and id, and a `status` such as `up`."""

    name: str
    id: int
    status: str


@dataclass(frozen=True)
class Swarm:
    """A swarm. `record` is the API's whole JSON record."""

    name: str
    members: list[SwarmMember]
    leader: SwarmLeader | None
    record: dict[str, Any] = field(repr=False)

    @classmethod
    def parse(cls, record: dict[str, Any]) -> Self:
        shaped(record, name=str, members=list)
        members = [SwarmMember(one["name"], one["id"], one["status"]) for one in record["members"]]
        return cls(record["name"], members, _leader(record), record)


class Swarms(Connection):
    async def swarm(self, name: str) -> Swarm:
        """Reads a swarm's members and leader. A swarm exists only while it has members."""
        path = f"/v1/swarms/{segment(name)}"
        return await self._http.json("GET", path, Swarm.parse, query=self._scope())

    async def swarm_leader(self, name: str) -> SwarmLeader | None:
        """Reads a swarm's leader. Returns `None` if it has no leader, or no members."""
        try:
            path = f"/v1/swarms/{segment(name)}/leader"
            return await self._http.json("GET", path, _leader, query=self._scope())
        except NotFoundError:
            return None

    async def watch_swarm_leader(self, name: str) -> AsyncGenerator[SwarmLeader | None, None]:
        """Returns the current leader and then each new one, with `None` while there is none.

        The iterator resumes at any node, and waits for as long as the cluster is unreachable.
        """
        return self._leaders(name, await self.swarm_leader(name))

    async def _leaders(
        self, name: str, known: SwarmLeader | None
    ) -> AsyncGenerator[SwarmLeader | None, None]:
        def parse(event: str, _: str, data: Any) -> list[SwarmLeader | None] | None:
            return [_leader(data)] if event == "leader" else None

        yield known
        path, query = f"/v1/swarms/{segment(name)}/leader", self._scope(watch=True)
        async with aclosing(self._http.events(path, query, parse, patient=lambda: True)) as events:
            async for [leader] in events:
                if leader != known:  # each connection starts with the current leader
                    yield (known := leader)

    async def call_leader(
        self,
        swarm: str,
        input: object = None,
        *,
        capability: str | None = None,
        timeout: Duration = 10,
    ) -> Payload:
        """Calls a swarm's leader. A call that may have run is never repeated."""
        query = self._scope(capability=capability)
        options = call_options(input, query, timeout, self._http.timeout)
        path = f"/v1/swarms/{segment(swarm)}/call"
        return Payload(await self._http.call(path, repeatable=False, **options))

    async def broadcast(
        self,
        swarm: str,
        input: object = None,
        *,
        capability: str | None = None,
        replies: bool = False,
        first: int | None = None,
        timeout: Duration = 10,
    ) -> Broadcast:
        """Sends a message to a swarm. Gathers all `replies`, or the `first` successful ones."""
        query = self._scope(capability=capability, replies=replies or None, first=first)
        path = f"/v1/swarms/{segment(swarm)}/broadcast"
        options = call_options(input, query, timeout, self._http.timeout)
        parse = from_json(Broadcast.parse)
        return await self._http.fetch("POST", path, parse, call=True, repeatable=False, **options)


def _leader(record: Any) -> SwarmLeader | None:
    if (leader := record["leader"]) is None:
        return None
    since = from_microseconds(leader["since"])
    return SwarmLeader(leader["name"], leader["agent"], leader["token"], since)
