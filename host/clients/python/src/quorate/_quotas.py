"""Sets, reads and removes quotas."""

from dataclasses import dataclass, field
from typing import Any, Self

from ._connection import Connection
from ._transport import segment
from ._values import shaped, without_none


@dataclass(frozen=True)
class QuotaUsage:
    """The tasks that a quota covers now. For a pattern, the sums over all matching keys."""

    running: int
    waiting: int


@dataclass(frozen=True)
class Quota:
    """A quota's definition, as in `set_quota`, and its `usage`.

    `record` is the API's whole JSON record.
    """

    name: str
    queue: str | None
    key: str | None
    running: int | None
    waiting: int | None
    rate: str | None
    burst: int | None
    weight: int | None
    ordered: bool
    usage: QuotaUsage
    record: dict[str, Any] = field(repr=False)

    @classmethod
    def parse(cls, record: dict[str, Any]) -> Self:
        shaped(record, name=str, quota=dict, usage=dict)
        definition, usage = record["quota"], record["usage"]
        optional = ("queue", "key", "running", "waiting", "rate", "burst", "weight")
        return cls(
            name=record["name"],
            **{name: definition.get(name) for name in optional},
            ordered=definition.get("ordered", False),
            usage=QuotaUsage(usage["running"], usage["waiting"]),
            record=record,
        )


class Quotas(Connection):
    async def set_quota(
        self,
        name: str,
        *,
        queue: str | None = None,
        key: str | None = None,
        running: int | None = None,
        waiting: int | None = None,
        rate: str | None = None,
        burst: int | None = None,
        weight: int | None = None,
        ordered: bool = False,
    ) -> None:
        """Creates a quota, or replaces its whole definition. Requires feature level 21.

        The quota covers a `queue`, each fairness key that matches `key` (one key, or a prefix
        followed by `*`), or else the whole namespace. `running` limits the leased tasks, and
        `waiting` the other unfinished ones. `rate`, such as `"20/s"`, limits the starts of
        attempts, of which `burst` may happen at once. `weight` is a key's share of the slots, and
        `ordered` runs a key's tasks one at a time, in the order of their submission.
        """
        body = without_none(
            queue=queue,
            key=key,
            running=running,
            waiting=waiting,
            rate=rate,
            burst=burst,
            weight=weight,
            ordered=ordered,
        )
        path = f"/v1/quotas/{segment(name)}"
        await self._http.command("PUT", path, body, query=self._scope(), once=True)

    async def quotas(self) -> list[Quota]:
        """Lists the quotas, ordered by name."""
        return await self._http.json("GET", "/v1/quotas", _listed, query=self._scope())

    async def quota(self, name: str) -> Quota:
        """Reads a quota."""
        path = f"/v1/quotas/{segment(name)}"
        return await self._http.json("GET", path, Quota.parse, query=self._scope())

    async def remove_quota(self, name: str) -> None:
        """Removes a quota, if it exists."""
        await self._change("DELETE", f"/v1/quotas/{segment(name)}")


def _listed(answer: Any) -> list[Quota]:
    return [*map(Quota.parse, shaped(answer, quotas=list)["quotas"])]
