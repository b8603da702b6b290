"""Lists the registered agents."""

from dataclasses import dataclass, field
from typing import Any, Self

from ._connection import Connection
from ._values import shaped


@dataclass(frozen=True)
class Agent:
    """A hosted agent or a worker, with a `status` such as `up`.

    A metric that is not finite is `None`. `metrics_age` is in seconds, and policies treat metrics
    older than 10 seconds as stale. `record` is the API's whole JSON record.
    """

    id: int
    name: str
    status: str
    capabilities: list[str]
    labels: dict[str, str]
    weight: int
    metrics: dict[str, float | None]
    metrics_age: float | None
    record: dict[str, Any] = field(repr=False)

    @classmethod
    def parse(cls, record: dict[str, Any]) -> Self:
        shaped(record, id=int, status=str, spec=dict)
        age_ms = record.get("metrics_age_ms")
        return cls(
            id=record["id"],
            name=record["spec"]["name"],
            status=record["status"],
            capabilities=record["spec"]["capabilities"],
            labels=record.get("labels", {}),
            weight=record.get("weight", 1),
            metrics=record.get("metrics", {}),
            metrics_age=None if age_ms is None else age_ms / 1000,
            record=record,
        )

    @property
    def version(self) -> str | None:
        """The version of a worker's code, if it has named one."""
        version: str | None = self.record.get("version")
        return version

    @property
    def version_runs(self) -> int:
        """The number of unfinished runs that are tied to that version."""
        return int(self.record.get("version_runs", 0))


class Agents(Connection):
    async def agents(self, *, capability: str | None = None) -> list[Agent]:
        """Lists the namespace's agents, or those that have a capability."""
        pages = self._pages("/v1/agents", "agents", Agent.parse, capability=capability)
        return [agent async for agent in pages]
