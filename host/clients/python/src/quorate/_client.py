"""The asyncio client."""

import asyncio
import hashlib
import json
import os
import uuid
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, aclosing
from datetime import datetime
from functools import partial
from typing import Any, Self, TypeVar

from . import _config, _lease
from ._durations import Duration, limit, milliseconds, seconds, timestamp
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
    shaped,
    to_inline,
    without_none,
)

T = TypeVar("T")

_INLINE_BYTES_MAX = 64 * 1024
# The API's default for the longest wait between attempts, which would cut a longer `backoff`.
_BACKOFF_MAX_DEFAULT = 30.0
# Seconds for which one node may transfer a blob.
_BLOB_WAIT = 60.0
# Each watched task takes a connection and one of the node's streams. Further waits poll.
_TASK_WATCHES_MAX = 32


class AsyncClient:
    """A connection to a cluster that fails over between its nodes.

    A duration is a number of seconds or a `timedelta`, and a time is a `datetime`.
    An input or value is bytes, text, or anything else that `json.dumps` accepts.
    """

    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        ca_cert: str | os.PathLike[str] | None = None,
        namespace: str | None = None,
        timeout: Duration = 30,
    ) -> None:
        """Omitted settings come from the CLI's variables, and then from its context file."""
        timeout = seconds("timeout", timeout)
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
        return await self._http.any_json(method, path, body, query=query, once=method != "GET")

    async def submit(
        self,
        capability: str | Sequence[str],
        input: object = None,
        *,
        key: str | None = None,
        queue: str | None = None,
        priority: int | None = None,
        labels: Mapping[str, str] | None = None,
        delay: Duration | None = None,
        not_before: datetime | None = None,
        deadline: datetime | None = None,
        attempts: int | None = None,
        backoff: Duration | None = None,
        backoff_max: Duration | None = None,
        queue_timeout: Duration | None = None,
        start_timeout: Duration | None = None,
        run_timeout: Duration | None = None,
        heartbeat_timeout: Duration | None = None,
        fields: Mapping[str, Any] | None = None,
    ) -> str:
        """Submits a task, and returns its id once a quorum has stored it.

        `key` is the idempotency key. `fields` sets any other task field of the API.
        """
        data, content_type = encode(input)
        if (
            backoff_max is None
            and backoff is not None
            and seconds("backoff", backoff) > _BACKOFF_MAX_DEFAULT
        ):
            backoff_max = backoff
        retry = without_none(
            attempts_max=attempts,
            backoff_ms=milliseconds("backoff", backoff),
            backoff_max_ms=milliseconds("backoff_max", backoff_max),
        )
        timeouts = without_none(
            queue_ms=milliseconds("queue_timeout", queue_timeout),
            start_ms=milliseconds("start_timeout", start_timeout),
            run_ms=milliseconds("run_timeout", run_timeout),
            heartbeat_ms=milliseconds("heartbeat_timeout", heartbeat_timeout),
        )
        spec = without_none(
            capabilities=[capability] if isinstance(capability, str) else list(capability),
            input=await self._store(data),
            content_type=content_type,
            idempotency_key=uuid.uuid4().hex if key is None else key,
            queue=queue,
            priority=priority,
            labels=dict(labels) if labels else None,
            delay_ms=milliseconds("delay", delay),
            not_before=timestamp("not_before", not_before),
            deadline=timestamp("deadline", deadline),
        )
        body = {**spec, **(fields or {})}
        for name, given in (("retry", retry), ("timeouts", timeouts)):
            body[name] = {**given, **body.get(name, {})}
        parse = partial(shaped, id=str, existed=bool)
        return str(
            (await self._http.json("POST", "/v1/tasks", parse, body, query=self._scope()))["id"]
        )

    async def task(self, id: str) -> Task:
        """Reads a task."""
        return await self._http.json("GET", f"/v1/tasks/{segment(id)}", Task.parse)

    async def wait(self, id: str, *, timeout: Duration | None = None) -> Task:
        """Waits until a task has ended in any way. The task goes on after a timeout."""
        timeout = limit("timeout", timeout)
        try:
            async with asyncio.timeout(timeout):
                return await self._wait(id)
        except QuorateError:
            raise
        except TimeoutError:
            raise TimedOutError(f"task {id} has not ended after {timeout:g} s", "timeout") from None

    async def _wait(self, id: str) -> Task:
        pause = 0.1
        while self._task_watches >= _TASK_WATCHES_MAX:
            await asyncio.sleep(pause := min(pause * 2, 2))
            if (task := await self.task(id)).finished:
                return task
        self._task_watches += 1
        try:
            path = f"/v1/tasks/{segment(id)}/watch"
            async with aclosing(self._http.events(path, {}, _finished_task)) as events:
                return await anext(events)
        finally:
            self._task_watches -= 1

    async def result(self, id: str, *, timeout: Duration | None = None) -> Payload:
        """Waits for a task's result. Raises `TaskFailedError` if the task ends without one."""
        task = await self.wait(id, timeout=timeout)
        if task.state != "completed":
            cause = f": {task.error}" if task.error else ""
            raise TaskFailedError(f"task {id} ended as {task.state}{cause}", task.state)
        return Payload(await self._load(task.record["result"]))

    async def cancel(self, id: str) -> None:
        """Cancels a task."""
        await self._http.command("POST", f"/v1/tasks/{segment(id)}/cancel", once=True)

    async def call(
        self,
        capability: str | Sequence[str],
        input: object = None,
        *,
        timeout: Duration = 10,
        idempotent: bool = False,
        key: str | None = None,
    ) -> Payload:
        """Calls an agent. A call that may have run is repeated only if it is `idempotent`."""
        first, *more = [capability] if isinstance(capability, str) else capability or [""]
        query = self._scope(capability=more, idempotent=idempotent, key=key)
        path = f"/v1/call/{segment(first)}"
        options = _call_options(input, query, timeout)
        return Payload(await self._http.call(path, repeatable=idempotent, **options))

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
        options = _call_options(input, query, timeout)
        parse = _from_json(Broadcast.parse)
        return await self._http.fetch("POST", path, parse, call=True, repeatable=False, **options)

    async def put_blob(self, data: bytes) -> str:
        """Stores a blob, and returns its SHA-256."""
        parse = _from_json(lambda stored: str(shaped(stored, sha256=str)["sha256"]))
        media = "application/octet-stream"
        return await self._http.fetch(
            "PUT", "/v1/blobs", parse, data, content_type=media, wait=_BLOB_WAIT
        )

    async def get_blob(self, sha256: str) -> bytes:
        """Fetches a blob and verifies it."""

        def verified(data: bytes) -> bytes:
            if hashlib.sha256(data).hexdigest() != sha256.lower().removeprefix("sha256:"):
                raise ValueError("the content has another digest")
            return data

        return await self._http.fetch(
            "GET", f"/v1/blobs/{segment(sha256)}", verified, wait=_BLOB_WAIT
        )

    async def _store(self, data: bytes) -> dict[str, Any]:
        if len(data) <= _INLINE_BYTES_MAX:
            return to_inline(data)
        return {"blob": await self.put_blob(data), "size": len(data)}

    async def _load(self, payload: dict[str, Any]) -> bytes:
        return await self.get_blob(payload["blob"]) if "blob" in payload else from_inline(payload)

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
            _from_json(lambda done: str(done["put"]["revision"])),
        )
        return await self._http.fetch(
            "PUT", path, parse, data, query=query, content_type=content_type, once=True
        )

    async def delete(
        self, key: str, *, if_version: int | None = None, if_modified: str | None = None
    ) -> bool:
        """Deletes a key, and returns whether it existed."""
        query = self._scope(version=if_version, modified=if_modified)
        path = f"/v1/kv/{segment(key)}"
        return await self._http.json(
            "DELETE", path, lambda done: bool(done["deleted"]["count"]), query=query, once=True
        )

    async def keys(self, prefix: str = "") -> Listing:
        """Lists all keys under a prefix, in order."""

        def parse(page: Any) -> tuple[Listing, str | None]:
            return Listing([*map(Entry.parse, page["keys"])], page["as_of"]), page.get("cursor")

        query = self._scope(prefix=prefix)
        listing, query["cursor"] = await self._http.json("GET", "/v1/kv", parse, query=query)
        while query["cursor"]:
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
        return await self._http.json(
            "POST", "/v1/kv:txn", parse, body, query=self._scope(), once=True
        )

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

        return self._http.events("/v1/kv:watch", query, parse, patient=True)

    def lease(
        self, partition_key: str, *, ttl: Duration = 10
    ) -> AbstractAsyncContextManager[Lease]:
        """Keeps a lease alive during an `async with` block, and then revokes it."""
        return _lease.lease(self._http, partition_key, ttl)

    def lock(
        self, name: str, *, ttl: Duration = 10, timeout: Duration | None = None
    ) -> AbstractAsyncContextManager[Lock]:
        """Holds a lock during an `async with` block. Waits for it for at most `timeout`."""
        return _lease.lock(self._http, name, ttl, timeout)

    def _scope(self, **query: Any) -> dict[str, Any]:
        return {"namespace": self._http.namespace, **query}


def _from_json(parse: Callable[[Any], T]) -> Callable[[bytes], T]:
    return lambda body: parse(json.loads(body))


def _finished_task(name: str, id: str, data: Any) -> Task | None:
    return task if name == "task" and (task := Task.parse(data)).finished else None


def _call_options(input: object, query: dict[str, Any], timeout: Duration) -> dict[str, Any]:
    data, content_type = encode(input)
    limit = seconds("timeout", timeout)
    return {"data": data, "content_type": content_type, "query": query, "timeout": limit}
