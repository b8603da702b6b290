"""The asyncio client."""

import asyncio
import hashlib
import json
import os
import uuid
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, aclosing
from datetime import UTC, datetime
from typing import Any, Self

from . import _config, _lease
from ._errors import NotFoundError, QuorateError, TaskFailedError, TimedOutError
from ._lease import Lease, Lock
from ._transport import Transport, segment
from ._values import (
    Broadcast,
    Change,
    Entry,
    Listing,
    Payload,
    Task,
    encode,
    from_inline,
    milliseconds,
    to_inline,
    without_none,
)

_INLINE_BYTES_MAX = 64 * 1024
# The API's default for the longest wait between attempts, which would cut a longer `backoff`.
_BACKOFF_MAX_DEFAULT = 30.0
# Seconds for which one node may transfer a blob.
_BLOB_WAIT = 60.0
# Each watched task takes a connection and one of the node's streams. Further waits poll.
_TASK_WATCHES_MAX = 32


class AsyncClient:
    """A connection to a cluster that fails over between its nodes. Durations are in seconds.

    An input or value is bytes, text, or anything else that `json.dumps` accepts.
    """

    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        ca_cert: str | os.PathLike[str] | None = None,
        namespace: str | None = None,
        timeout: float = 30,
    ) -> None:
        """Omitted settings come from the CLI's variables, and then from its context file."""
        self._http = Transport(_config.resolve(url, token, ca_cert, namespace), timeout)
        self._task_watches = 0

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the connections."""
        await self._http.close()

    async def request(self, /, method: str, path: str, body: object = None, **query: Any) -> Any:
        """Sends JSON to any route that is not a call, and returns the response's JSON.

        The client's namespace is not added, because not every route takes one.
        """
        return await self._http.json(method, path, body, query=query, once=method != "GET")

    async def submit(
        self,
        capability: str | Sequence[str],
        input: object = None,
        *,
        key: str | None = None,
        queue: str | None = None,
        priority: int | None = None,
        labels: Mapping[str, str] | None = None,
        delay: float | None = None,
        not_before: datetime | None = None,
        deadline: datetime | None = None,
        attempts: int | None = None,
        backoff: float | None = None,
        backoff_max: float | None = None,
        queue_timeout: float | None = None,
        start_timeout: float | None = None,
        run_timeout: float | None = None,
        heartbeat_timeout: float | None = None,
        fields: Mapping[str, Any] | None = None,
    ) -> str:
        """Submits a task, and returns its id once a quorum has stored it.

        `key` is the idempotency key. `fields` sets any other task field of the API.
        """
        data, content_type = encode(input)
        if backoff_max is None and backoff is not None and backoff > _BACKOFF_MAX_DEFAULT:
            backoff_max = backoff
        retry = without_none(
            attempts_max=attempts,
            backoff_ms=milliseconds(backoff),
            backoff_max_ms=milliseconds(backoff_max),
        )
        timeouts = without_none(
            queue_ms=milliseconds(queue_timeout),
            start_ms=milliseconds(start_timeout),
            run_ms=milliseconds(run_timeout),
            heartbeat_ms=milliseconds(heartbeat_timeout),
        )
        spec = without_none(
            capabilities=[capability] if isinstance(capability, str) else list(capability),
            input=await self._store(data),
            content_type=content_type,
            idempotency_key=uuid.uuid4().hex if key is None else key,
            queue=queue,
            priority=priority,
            labels=dict(labels) if labels else None,
            delay_ms=milliseconds(delay),
            not_before=not_before.astimezone(UTC).isoformat() if not_before else None,
            deadline=deadline.astimezone(UTC).isoformat() if deadline else None,
        )
        body = {**spec, **(fields or {})}
        for name, given in (("retry", retry), ("timeouts", timeouts)):
            body[name] = {**given, **body.get(name, {})}
        return str((await self._http.json("POST", "/v1/tasks", body, query=self._scope()))["id"])

    async def task(self, id: str) -> Task:
        """Reads a task."""
        return Task.parse(await self._http.json("GET", f"/v1/tasks/{segment(id)}"))

    async def wait(self, id: str, *, timeout: float | None = None) -> Task:
        """Waits until a task has ended in any way. The task goes on after a timeout."""
        try:
            async with asyncio.timeout(timeout):
                return await self._wait(id)
        except QuorateError:
            raise
        except TimeoutError:
            raise TimedOutError(f"task {id} has not ended after {timeout} s", "timeout") from None

    async def _wait(self, id: str) -> Task:
        pause = 0.1
        while self._task_watches >= _TASK_WATCHES_MAX:
            await asyncio.sleep(pause := min(pause * 2, 2))
            if (task := await self.task(id)).finished:
                return task
        self._task_watches += 1
        try:
            async with aclosing(self._http.events(f"/v1/tasks/{segment(id)}/watch", {})) as events:
                while not (task := Task.parse((await anext(events))[2])).finished:
                    pass
                return task
        finally:
            self._task_watches -= 1

    async def result(self, id: str, *, timeout: float | None = None) -> Payload:
        """Waits for a task's result. Raises `TaskFailedError` if the task ends without one."""
        task = await self.wait(id, timeout=timeout)
        if task.state != "completed":
            cause = f": {task.error}" if task.error else ""
            raise TaskFailedError(f"task {id} ended as {task.state}{cause}", task.state)
        return Payload(await self._load(task.record["result"]))

    async def cancel(self, id: str) -> None:
        """Cancels a task."""
        await self.request("POST", f"/v1/tasks/{segment(id)}/cancel")

    async def call(
        self,
        capability: str | Sequence[str],
        input: object = None,
        *,
        timeout: float = 10,
        idempotent: bool = False,
        key: str | None = None,
    ) -> Payload:
        """Calls an agent. A call that may have run is repeated only if it is `idempotent`."""
        first, *more = [capability] if isinstance(capability, str) else capability or [""]
        query = self._scope(capability=more, idempotent=idempotent, key=key)
        path = f"/v1/call/{segment(first)}"
        return Payload(await self._call(path, input, query, timeout, idempotent))

    async def broadcast(
        self,
        swarm: str,
        input: object = None,
        *,
        capability: str | None = None,
        replies: bool = False,
        first: int | None = None,
        timeout: float = 10,
    ) -> Broadcast:
        """Sends a message to a swarm. Gathers all `replies`, or the `first` successful ones."""
        query = self._scope(capability=capability, replies=replies or None, first=first)
        path = f"/v1/swarms/{segment(swarm)}/broadcast"
        return Broadcast.parse(json.loads(await self._call(path, input, query, timeout, False)))

    async def _call(
        self, path: str, input: object, query: dict[str, Any], timeout: float, repeatable: bool
    ) -> bytes:
        data, content_type = encode(input)
        return await self._http.send(
            "POST",
            path,
            data,
            query=query,
            content_type=content_type,
            timeout=timeout,
            call=True,
            repeatable=repeatable,
        )

    async def put_blob(self, data: bytes) -> str:
        """Stores a blob, and returns its SHA-256."""
        body = await self._http.send(
            "PUT", "/v1/blobs", data, content_type="application/octet-stream", wait=_BLOB_WAIT
        )
        return str(json.loads(body)["sha256"])

    async def get_blob(self, sha256: str) -> bytes:
        """Fetches a blob and verifies it."""
        data = await self._http.send("GET", f"/v1/blobs/{segment(sha256)}", wait=_BLOB_WAIT)
        if hashlib.sha256(data).hexdigest() != sha256.lower().removeprefix("sha256:"):
            raise QuorateError(f"blob {sha256} arrived corrupt; fetch it again", "unexpected")
        return data

    async def _store(self, data: bytes) -> dict[str, Any]:
        if len(data) <= _INLINE_BYTES_MAX:
            return to_inline(data)
        return {"blob": await self.put_blob(data), "size": len(data)}

    async def _load(self, payload: dict[str, Any]) -> bytes:
        return await self.get_blob(payload["blob"]) if "blob" in payload else from_inline(payload)

    async def get(self, key: str) -> Entry | None:
        """Reads a key. Returns `None` if the key does not exist."""
        try:
            return Entry.parse(await self.request("GET", f"/v1/kv/{segment(key)}", **self._scope()))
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
        body = await self._http.send(
            "PUT", f"/v1/kv/{segment(key)}", data, query=query, content_type=content_type, once=True
        )
        return str(json.loads(body)["put"]["revision"])

    async def delete(
        self, key: str, *, if_version: int | None = None, if_modified: str | None = None
    ) -> bool:
        """Deletes a key, and returns whether it existed."""
        query = self._scope(version=if_version, modified=if_modified)
        done = await self.request("DELETE", f"/v1/kv/{segment(key)}", **query)
        return bool(done["deleted"]["count"])

    async def keys(self, prefix: str = "") -> Listing:
        """Lists all keys under a prefix, in order."""
        page = await self.request("GET", "/v1/kv", **self._scope(prefix=prefix))
        listing = Listing([], page["as_of"])
        while True:
            listing.entries.extend(map(Entry.parse, page["keys"]))
            if not (cursor := page.get("cursor")):
                return listing
            page = await self.request("GET", "/v1/kv", **self._scope(prefix=prefix, cursor=cursor))

    async def txn(
        self,
        compare: Sequence[Mapping[str, Any]],
        then: Sequence[Mapping[str, Any]],
        otherwise: Sequence[Mapping[str, Any]] = (),
    ) -> dict[str, Any]:
        """Runs a transaction, written in the API's JSON. Returns `held` and `results`."""
        body = {"compare": compare, "then": then, "else": otherwise}
        return dict(await self.request("POST", "/v1/kv:txn", body, **self._scope()))

    async def watch(
        self, key: str, *, prefix: bool = False, after: str | None = None
    ) -> AsyncGenerator[Change, None]:
        """Returns the changes to a key or prefix from now on, or `after` a revision.

        The iterator resumes at any node, and waits for as long as the cluster is unreachable.
        """
        query = self._scope(**{"prefix" if prefix else "key": key})
        if after is None:
            async with aclosing(self._http.events("/v1/kv:watch", query)) as events:
                _, after, _ = await anext(events)
        return self._changes({**query, "after": after})

    async def _changes(self, query: dict[str, Any]) -> AsyncGenerator[Change, None]:
        async with aclosing(self._http.events("/v1/kv:watch", query, patient=True)) as events:
            async for name, revision, data in events:
                if name in ("put", "deleted"):
                    entry = Entry.parse(data) if name == "put" else None
                    yield Change(data["key"], revision, entry)

    def lease(self, partition_key: str, *, ttl: float = 10) -> AbstractAsyncContextManager[Lease]:
        """Keeps a lease alive during an `async with` block, and then revokes it."""
        return _lease.lease(self._http, partition_key, ttl)

    def lock(
        self, name: str, *, ttl: float = 10, timeout: float | None = None
    ) -> AbstractAsyncContextManager[Lock]:
        """Holds a lock during an `async with` block. Waits for it for at most `timeout`."""
        return _lease.lock(self._http, name, ttl, timeout)

    def _scope(self, **query: Any) -> dict[str, Any]:
        return {"namespace": self._http.namespace, **query}
