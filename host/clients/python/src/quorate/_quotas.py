"""Sets, reads and removes quotas."""

from dataclasses import asdict, dataclass, field, fields
from typing import Any, Self

from ._connection import Connection
from ._transport import segment
from ._values import shaped, without_none


@dataclass(frozen=True, kw_only=True)
class Stored:
    """Amounts of the records that a namespace stores: its caps, or its usage under them.

    A kind without a cap is `None`. `key_bytes` counts the bytes of keys, locks and elections, and
    of their values. `locks` includes elections. `idempotency_keys` excludes those of tasks.
    """

    keys: int | None = None
    key_bytes: int | None = None
    leases: int | None = None
    locks: int | None = None
    idempotency_keys: int | None = None
    schedules: int | None = None
    swarms: int | None = None
    deployments: int | None = None
    blob_bytes: int | None = None

    @classmethod
    def _of(cls, parent: dict[str, Any]) -> Self | None:
        it = parent.get("stored")
        return cls(**{kind.name: it.get(kind.name) for kind in fields(cls)}) if it else None


@dataclass(frozen=True)
class QuotaUsage:
    """The tasks that a quota covers now. For a pattern, the sums over all matching keys.

    `stored` has the namespace's records of each capped kind, or is `None` without caps.
    """

    running: int
    waiting: int
    stored: Stored | None = None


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
    stored: Stored | None = None

    @classmethod
    def parse(cls, record: dict[str, Any]) -> Self:
        shaped(record, name=str, quota=dict, usage=dict)
        definition, usage = record["quota"], record["usage"]
        optional = ("queue", "key", "running", "waiting", "rate", "burst", "weight")
        return cls(
            name=record["name"],
            **{name: definition.get(name) for name in optional},
            ordered=definition.get("ordered", False),
            usage=QuotaUsage(usage["running"], usage["waiting"], Stored._of(usage)),
            record=record,
            stored=Stored._of(definition),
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
        stored: Stored | None = None,
    ) -> None:
        """Creates a quota, or replaces its whole definition.

        The quota covers a `queue`, each fairness key that matches `key` (one key, or a prefix
        followed by `*`), or else the whole namespace. `running` limits the leased tasks, and
        `waiting` the other unfinished ones. `rate`, such as `"20/s"`, limits the starts of
        attempts, of which `burst` may happen at once. `weight` is a key's share of the slots, and
        `ordered` runs a key's tasks one at a time, in the order of their submission.

        `stored` caps the records of a whole namespace.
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
            stored=without_none(**asdict(stored)) if stored else None,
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
