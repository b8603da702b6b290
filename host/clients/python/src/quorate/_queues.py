"""Reads and pauses queues."""

from dataclasses import dataclass, field
from typing import Any, Self

from ._connection import Connection
from ._transport import segment
from ._values import shaped


@dataclass(frozen=True)
class Queue:
    """A queue. `depth` counts its waiting tasks, and `counts` its tasks in each state.

    `oldest_age` is in seconds. `record` is the API's whole JSON record.
    """

    name: str
    paused: bool
    depth: int
    delayed: int
    oldest_age: float | None
    counts: dict[str, int]
    record: dict[str, Any] = field(repr=False)

    @classmethod
    def parse(cls, record: dict[str, Any]) -> Self:
        shaped(record, name=str, paused=bool, depth=int)
        age = None if record["oldest_age_ms"] is None else record["oldest_age_ms"] / 1000
        plain = {name: record[name] for name in ("name", "paused", "depth", "delayed", "counts")}
        return cls(**plain, oldest_age=age, record=record)

    @property
    def demand(self) -> int:
        """The running tasks, plus those that could start soon."""
        demand: int = self.record["demand"]
        return demand


class Queues(Connection):
    async def queues(self) -> list[Queue]:
        """Lists the queues that have tasks or are paused."""
        return [queue async for queue in self._pages("/v1/queues", "queues", Queue.parse)]

    async def queue(self, name: str) -> Queue:
        """Reads a queue."""
        path = f"/v1/queues/{segment(name)}"
        return await self._http.json("GET", path, Queue.parse, query=self._scope())

    async def pause_queue(self, name: str) -> None:
        """Stops leasing a queue's tasks. Running tasks go on, and new ones are accepted."""
        await self._change("POST", f"/v1/queues/{segment(name)}/pause")

    async def resume_queue(self, name: str) -> None:
        """Resumes a paused queue."""
        await self._change("POST", f"/v1/queues/{segment(name)}/resume")
