"""Stores LangGraph's threads in keys and blobs.

A thread has the partition key `langgraph:THREAD`, with the id percent-encoded, and these keys:

    checkpoints/NS/NEWEST-FIRST   a checkpoint without its channels' values
    fences/TASK                   the highest fencing token with which a task has run the thread
    values/NS/VERSION             one version of one channel, shared by the checkpoints that have it
    writes/NS/ID/RANDOM           the writes of one `put_writes`, which makes them atomic

NS, VERSION and ID are hashes, because they may be longer than a key.

Each value, except a fence, is a record: a line of JSON with `fields` and the type and size of each
of its `parts`, and then the parts' bytes. A large record is a blob, and its key holds the line
`{"blob": SHA256}`, which also keeps the blob from being collected.
"""

import asyncio
import hashlib
import json
import uuid
from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple
from urllib.parse import quote

from .._blobs import fetch_or_defer
from .._client import AsyncClient
from .._errors import ConflictError, QuorateError
from .._turn import in_task
from .._values import Entry, to_inline

_PARTITION = "langgraph:"
# Keys stay in every server's memory, and a chat's state is stored again with each message.
_INLINE_BYTES_MAX = 4096
# The API's limit of 128 per transaction, less the fence's condition.
_OPERATIONS_MAX = 127

# A serializer's name for the encoding, and the bytes.
Part = tuple[str, bytes]


@dataclass(frozen=True)
class Record:
    fields: dict[str, Any]
    parts: Sequence[Part]


class Fence(NamedTuple):
    """The attempt of a task on whose behalf a graph runs."""

    task: str
    token: int


@dataclass(frozen=True)
class Address:
    """A checkpoint, or without `id` the latest in its namespace."""

    thread: str
    namespace: str
    id: str | None

    def checkpoint_key(self) -> str:
        """Without `id`, this is the prefix of the namespace's checkpoints."""
        # Listings only ascend, so the id is inverted. `~` sorts an id after its own extensions.
        name = bytes(255 - byte for byte in self.id.encode()).hex() + "~" if self.id else ""
        return f"{_prefix(self.thread)}checkpoints/{_hash(self.namespace)}/{name}"

    def value_key(self, channel: str, version: object) -> str:
        return f"{_prefix(self.thread)}values/{_hash(self.namespace)}/{_hash(channel, version)}"

    def writes_prefix(self) -> str:
        return f"{_prefix(self.thread)}writes/{_hash(self.namespace)}/{_hash(self.id)}/"


class Store:
    def __init__(self, client: AsyncClient) -> None:
        self._client = client

    async def put_checkpoint(
        self, at: Address, checkpoint: Record, values: Mapping[str, Part], fence: Fence | None
    ) -> None:
        """`values` has the new values by key. They go first, so no reader misses one."""
        records = {key: Record({}, [part]) for key, part in values.items()}
        await self._put(at.thread, records | {at.checkpoint_key(): checkpoint}, fence)

    async def put_writes(self, at: Address, writes: Record, fence: Fence | None) -> None:
        await self._put(at.thread, {at.writes_prefix() + uuid.uuid4().hex: writes}, fence)

    async def checkpoint(self, at: Address) -> Record | None:
        if at.id:
            return await self._get(at.checkpoint_key())
        latest = [entry async for entry in self._scan(at.checkpoint_key(), limit=1)]
        return await self._decode(latest[0]) if latest else None

    async def checkpoints(
        self, thread: str | None, namespace: str | None
    ) -> AsyncGenerator[Record, None]:
        """Yields checkpoints, newest first. `None` stands for all threads or namespaces."""
        if thread is not None and namespace is not None:
            async for entry in self._scan(Address(thread, namespace, None).checkpoint_key()):
                yield await self._decode(entry)
            return
        prefix = _PARTITION if thread is None else f"{_prefix(thread)}checkpoints/"
        found = [it async for it in self._scan(prefix) if it.key.split("/")[1:2] == ["checkpoints"]]
        for entry in sorted(found, key=lambda entry: entry.key.rpartition("/")[2]):
            record = await self._decode(entry)
            if namespace in (None, record.fields["namespace"]):
                yield record

    async def values(self, at: Address, versions: Mapping[str, object]) -> dict[str, Part]:
        keys = [at.value_key(channel, version) for channel, version in versions.items()]
        records = await asyncio.gather(*map(self._get, keys))
        return {channel: it.parts[0] for channel, it in zip(versions, records, strict=True) if it}

    async def writes(self, at: Address) -> list[Record]:
        """Returns a checkpoint's writes in the order in which they were stored."""
        entries = [entry async for entry in self._scan(at.writes_prefix())]
        entries.sort(key=lambda entry: entry.modified)
        return await asyncio.gather(*map(self._decode, entries))

    async def claim(self, thread: str, fence: Fence) -> None:
        """Makes the writes of the task's earlier attempts fail from now on."""
        key = _fence_key(thread, fence)
        if not (entry := await self._client.get(key)):
            await self._client.put(key, fence.token, if_absent=True)
        elif entry.json() > fence.token:
            raise _superseded(thread, fence)
        elif entry.json() < fence.token:
            await self._client.put(key, fence.token, if_modified=entry.modified)

    async def delete(self, thread: str) -> None:
        prefix = _prefix(thread)
        while True:
            try:
                await self._client.txn([], [{"delete-range": {"prefix": prefix}}])
                return
            except QuorateError as error:
                if error.status != 400:
                    raise
                # One request deletes at most 10,000 keys. The checkpoints sort first, so none is
                # left without its values.
                first = [entry.key async for entry in self._scan(prefix, limit=_OPERATIONS_MAX)]
                if len(first) < _OPERATIONS_MAX:
                    raise
            await self._client.txn([], [{"delete": {"key": key}} for key in first])

    async def _put(self, thread: str, records: Mapping[str, Record], fence: Fence | None) -> None:
        values = await asyncio.gather(*map(self._encode, records.values()))
        puts = [
            {"put": {"key": key, "value": to_inline(value)}}
            for key, value in zip(records, values, strict=True)
        ]
        compare = []
        if fence:
            is_current = {"value": {"text": str(fence.token)}}
            compare.append({"key": _fence_key(thread, fence), "is": is_current})
        for start in range(0, len(puts), _OPERATIONS_MAX):
            done = await self._client.txn(compare, puts[start : start + _OPERATIONS_MAX])
            if fence and not done["held"]:
                raise _superseded(thread, fence)

    async def _get(self, key: str) -> Record | None:
        entry = await self._client.get(key)
        return await self._decode(entry) if entry else None

    def _scan(self, prefix: str, limit: int | None = None) -> AsyncGenerator[Entry, None]:
        return self._client._pages("/v1/kv", "keys", Entry.parse, limit, prefix=prefix)

    async def _encode(self, record: Record) -> bytes:
        parts = [(kind, len(data)) for kind, data in record.parts]
        header = json.dumps({"fields": record.fields, "parts": parts}).encode()
        value = b"".join([header, b"\n", *(data for _, data in record.parts)])
        if len(value) <= _INLINE_BYTES_MAX:
            return value
        return json.dumps({"blob": await self._client.put_blob(value)}).encode()

    async def _decode(self, entry: Entry) -> Record:
        line, _, body = entry.data.partition(b"\n")
        if digest := json.loads(line).get("blob"):
            line, _, body = (await self._fetch(digest)).partition(b"\n")
        header, parts, start = json.loads(line), [], 0
        for kind, size in header["parts"]:
            parts.append((kind, body[start : start + size]))
            start += size
        return Record(header["fields"], parts)

    async def _fetch(self, digest: str) -> bytes:
        """Outside a task, nothing can be deferred, so the client's timeout applies."""
        if in_task.get():
            return await fetch_or_defer(self._client, digest)
        return await self._client.get_blob(digest)


def _prefix(thread: str) -> str:
    return f"{_PARTITION}{quote(thread, safe='')}/"


def _fence_key(thread: str, fence: Fence) -> str:
    return f"{_prefix(thread)}fences/{fence.task}"


def _hash(*names: object) -> str:
    return hashlib.sha256(json.dumps(names).encode()).hexdigest()[:32]


def _superseded(thread: str, fence: Fence) -> ConflictError:
    cause = f"a later attempt of task {fence.task} runs it, or it was deleted"
    return ConflictError(f"cannot write to the thread {thread!r}: {cause}", "conflict")
