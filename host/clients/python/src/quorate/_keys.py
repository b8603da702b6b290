"""Keys, watches, leases and locks."""

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, aclosing
from functools import cached_property, partial
from typing import Any

from . import _lease
from ._connection import Connection, page_size
from ._durations import Duration
from ._errors import NotFoundError
from ._lease import Lease, Lock
from ._numbering import Numbering
from ._transport import segment
from ._values import Change, Entry, Listing, encode, from_json, shaped


class Keys(Connection):
    @cached_property
    def _numbering(self) -> Numbering:
        return Numbering()

    async def get(self, key: str) -> Entry | None:
        """Reads a key. Returns `None` if the key does not exist."""
        try:
            return await self._http.json(
                "GET", f"/v1/kv/{segment(key)}", Entry.parse, query=self._scope()
            )
        except NotFoundError:
            return None

    async def put(
        self,
        key: str,
        value: object,
        *,
        if_absent: bool = False,
        if_version: int | None = None,
        if_modified: str | None = None,
        lease: Lease | None = None,
    ) -> str:
        """Writes a key, and returns the revision. A false condition raises `ConflictError`."""
        query = self._scope(absent=if_absent or None, version=if_version, modified=if_modified)
        query["lease"] = lease.id if lease else None
        data, content_type = encode(value)
        path, parse = (
            f"/v1/kv/{segment(key)}",
            from_json(lambda done: str(done["put"]["revision"])),
        )
        send = partial(self._http.fetch, "PUT", path, parse, data, content_type=content_type)
        return await self._numbering.write(send, query)

    async def delete(
        self, key: str, *, if_version: int | None = None, if_modified: str | None = None
    ) -> bool:
        """Deletes a key, and returns whether it existed."""
        query = self._scope(version=if_version, modified=if_modified)
        path = f"/v1/kv/{segment(key)}"
        send = partial(self._http.json, "DELETE", path, lambda done: bool(done["deleted"]["count"]))
        return await self._numbering.write(send, query)

    async def keys(self, prefix: str = "") -> Listing:
        """Lists all keys under a prefix, in order."""

        def parse(page: Any) -> tuple[Listing, str | None]:
            return Listing([*map(Entry.parse, page["keys"])], page["as_of"]), page.get("cursor")

        query = self._scope(prefix=prefix)
        listing, query["cursor"] = await self._http.json("GET", "/v1/kv", parse, query=query)
        while query["cursor"]:
            query["limit"] = page_size(query["cursor"])
            more, query["cursor"] = await self._http.json("GET", "/v1/kv", parse, query=query)
            listing.entries.extend(more.entries)
        return listing

    async def txn(
        self,
        compare: Sequence[Mapping[str, Any]],
        then: Sequence[Mapping[str, Any]],
        otherwise: Sequence[Mapping[str, Any]] = (),
    ) -> dict[str, Any]:
        """Runs a transaction, written in the API's JSON. Returns `held` and `results`."""
        body = {"compare": compare, "then": then, "else": otherwise}
        parse = partial(shaped, held=bool, results=list)
        send = partial(self._http.json, "POST", "/v1/kv:txn", parse, body)

        # A range delete can be refused as busy, and a number would make that answer final.
        if _has(then, "delete-range") or _has(otherwise, "delete-range"):
            return await send(query=self._scope(), once=True)

        reads = _has(then, "get") or _has(otherwise, "get")
        return await self._numbering.write(send, self._scope(), reads=reads)

    async def watch(
        self, key: str, *, prefix: bool = False, after: str | None = None
    ) -> AsyncGenerator[Change, None]:
        """Returns the changes to a key or prefix from now on, or `after` a revision.

        The iterator resumes at any node, and waits for as long as the cluster is unreachable.
        """
        query = self._scope(**{"prefix" if prefix else "key": key})
        if after is None:
            positions = self._http.events("/v1/kv:watch", query, lambda _, id, data: id or None)
            async with aclosing(positions):
                after = await anext(positions)
        query["after"] = after

        def parse(name: str, revision: str, data: Any) -> Change | None:
            change = None
            if name in ("put", "deleted"):
                change = Change(data["key"], revision, Entry.parse(data) if name == "put" else None)
            query["after"] = revision or query["after"]
            return change

        return self._http.events("/v1/kv:watch", query, parse, patient=lambda: True)

    def lease(
        self, partition_key: str, *, ttl: Duration = 10
    ) -> AbstractAsyncContextManager[Lease]:
        """Keeps a lease alive during an `async with` block, and then revokes it."""
        return _lease.lease(self._http, partition_key, ttl)

    def lock(
        self, name: str, *, ttl: Duration = 10, timeout: Duration | None = None
    ) -> AbstractAsyncContextManager[Lock]:
        """Holds a lock during an `async with` block. Waits for it for at most `timeout`.

        Waiters get the lock in order of arrival, however long they wait, and also across a
        failover. If the lock was lost, the block raises `LockLostError` when it ends. In a workflow,
        hold a lock inside one step: a step, child or wait under a lock pauses the run.
        """
        return _lease.lock(self._http, name, ttl, timeout)


def _has(operations: object, kind: str) -> bool:
    """Leaves it to the node to refuse malformed operations."""
    return isinstance(operations, Sequence) and any(
        isinstance(operation, Mapping) and kind in operation for operation in operations
    )
