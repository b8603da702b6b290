"""LangGraph's checkpointer interface, on top of the store."""

import asyncio
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Coroutine, Iterator, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Any, TypeVar

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import (
    WRITES_IDX_MAP,
    BaseCheckpointSaver,
    ChannelVersions,
    Checkpoint,
    CheckpointMetadata,
    CheckpointTuple,
    get_serializable_checkpoint_metadata,
    writes_sort_key,
)
from langgraph.checkpoint.serde.base import SerializerProtocol
from langgraph.checkpoint.serde.types import ERROR, RESUME

from .. import _background
from .._blocking import Client, _next
from .._durations import invalid
from ._store import Address, Fence, Record, Store

T = TypeVar("T")

# The key of a `Fence` in `configurable`. LangGraph passes it on to subgraphs, and does not store it.
FENCE = "__quorate_fence"
# The key of a function that `aput` awaits last. With `durability="sync"`, LangGraph starts the next
# superstep only after that, also in a subgraph.
AFTER_CHECKPOINT = "__quorate_after_checkpoint"


class QuorateSaver(BaseCheckpointSaver[str]):
    """A checkpointer that keeps each thread in the keys and blobs of a cluster.

    One saver serves `invoke` and `ainvoke`, on any thread or event loop. `client` defaults to
    `Client()`. A write returns once a quorum has it on disk.
    """

    def __init__(
        self, client: Client | None = None, *, serde: SerializerProtocol | None = None
    ) -> None:
        super().__init__(serde=serde)
        if not isinstance(client, Client | None):
            raise invalid("client", "a `Client`, which also serves async graphs", client)
        # A `Client` closes its connections when it is dropped.
        self._client = client or Client()
        self._store = Store(self._client._client)

    def get_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        return _background.run(self._get(config))

    async def aget_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        return await _on_client_loop(self._get(config))

    def put(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        _background.run(self._put(config, checkpoint, metadata, new_versions))
        return _config(replace(_address(config), id=checkpoint["id"]))

    async def aput(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        await _on_client_loop(self._put(config, checkpoint, metadata, new_versions))
        if after_checkpoint := config["configurable"].get(AFTER_CHECKPOINT):
            await after_checkpoint()
        return _config(replace(_address(config), id=checkpoint["id"]))

    def put_writes(
        self,
        config: RunnableConfig,
        writes: Sequence[tuple[str, Any]],
        task_id: str,
        task_path: str = "",
    ) -> None:
        _background.run(self._put_writes(config, writes, task_id, task_path))

    async def aput_writes(
        self,
        config: RunnableConfig,
        writes: Sequence[tuple[str, Any]],
        task_id: str,
        task_path: str = "",
    ) -> None:
        await _on_client_loop(self._put_writes(config, writes, task_id, task_path))

    def list(
        self,
        config: RunnableConfig | None,
        *,
        filter: dict[str, Any] | None = None,
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> Iterator[CheckpointTuple]:
        return self._client._iterate(self._list(config, filter or {}, before, limit))

    async def alist(
        self,
        config: RunnableConfig | None,
        *,
        filter: dict[str, Any] | None = None,
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[CheckpointTuple]:
        found = self._list(config, filter or {}, before, limit)
        while step := await _on_client_loop(_next(found)):
            yield step[0]

    def delete_thread(self, thread_id: str) -> None:
        _background.run(self._store.delete(str(thread_id)))

    async def adelete_thread(self, thread_id: str) -> None:
        await _on_client_loop(self._store.delete(str(thread_id)))

    def get_next_version(self, current: str | None, channel: None) -> str:
        # Two forks of a thread count alike, so only the random part keeps their values apart.
        count = int(str(current or 0).partition(".")[0])
        return f"{count + 1:012}.{secrets.token_hex(8)}"

    async def _claim(self, thread: str, fence: Fence) -> None:
        await _on_client_loop(self._store.claim(thread, fence))

    # These two serialise on the caller's thread, before the graph can change the values.

    def _put(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> Coroutine[Any, Any, None]:
        parent, values = _address(config), checkpoint["channel_values"]
        at = replace(parent, id=checkpoint["id"])
        new_values = {
            at.value_key(channel, version): self.serde.dumps_typed(values[channel])
            for channel, version in new_versions.items()
            if channel in values
        }
        versions = {
            name: it for name, it in checkpoint["channel_versions"].items() if name in values
        }
        fields = vars(at) | {"parent": parent.id, "values": versions}
        parts = [
            self.serde.dumps_typed({**checkpoint, "channel_values": {}}),
            self.serde.dumps_typed(get_serializable_checkpoint_metadata(config, metadata)),
        ]
        fence = config["configurable"].get(FENCE)
        return self._store.put_checkpoint(at, Record(fields, parts), new_values, fence)

    def _put_writes(
        self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task: str, path: str
    ) -> Coroutine[Any, Any, None]:
        fence = config["configurable"].get(FENCE)
        if fence and any(channel == ERROR for channel, _ in writes):
            # A failed node's interrupt stays pending, so `run_graph` answers it again. With the
            # answer stored, LangGraph would give the repeated one to the node's next interrupt.
            writes = [write for write in writes if write[0] != RESUME]
        fields = {"task": task, "path": path, "channels": [channel for channel, _ in writes]}
        record = Record(fields, [self.serde.dumps_typed(value) for _, value in writes])
        return self._store.put_writes(_address(config), record, fence)

    async def _get(self, config: RunnableConfig) -> CheckpointTuple | None:
        record = await self._store.checkpoint(_address(config))
        return await self._load(record) if record else None

    async def _list(
        self,
        config: RunnableConfig | None,
        filter: dict[str, Any],
        before: RunnableConfig | None,
        limit: int | None,
    ) -> AsyncGenerator[CheckpointTuple, None]:
        if limit is not None and limit <= 0:
            return
        wanted = (config or {}).get("configurable", {})
        thread = str(wanted["thread_id"]) if "thread_id" in wanted else None
        only = wanted.get("checkpoint_id")
        end = (before or {}).get("configurable", {}).get("checkpoint_id")
        count = 0
        async with aclosing(
            self._store.checkpoints(thread, wanted.get("checkpoint_ns"))
        ) as records:
            async for record in records:
                if (only and record.fields["id"] != only) or (end and record.fields["id"] >= end):
                    continue
                metadata = self.serde.loads_typed(record.parts[1])
                if all(metadata.get(name) == value for name, value in filter.items()):
                    yield await self._load(record)
                    if (count := count + 1) == limit:
                        return

    async def _load(self, record: Record) -> CheckpointTuple:
        fields, load = record.fields, self.serde.loads_typed
        at = Address(fields["thread"], fields["namespace"], fields["id"])
        values, writes = await asyncio.gather(
            self._store.values(at, fields["values"]), self._store.writes(at)
        )
        checkpoint, metadata = map(load, record.parts)
        checkpoint["channel_values"] = {channel: load(part) for channel, part in values.items()}
        parent = _config(replace(at, id=fields["parent"])) if fields["parent"] else None
        pending = [(task, channel, load(part)) for task, channel, part in _merge(writes)]
        return CheckpointTuple(_config(at), checkpoint, metadata, parent, pending)


def _merge(records: Sequence[Record]) -> list[tuple[str, str, tuple[str, bytes]]]:
    """Keeps each task's first write at each position, but its last error, interrupt and resume."""
    slots: dict[tuple[str, int], tuple[str, str, tuple[str, bytes]]] = {}
    order = {}
    for record in records:
        task = record.fields["task"]
        for position, channel in enumerate(record.fields["channels"]):
            index = WRITES_IDX_MAP.get(channel, position)
            if index < 0 or (task, index) not in slots:
                slots[task, index] = (task, channel, record.parts[position])
                order[task, index] = writes_sort_key(record.fields["path"], task, index)
    return [slots[slot] for slot in sorted(slots, key=order.__getitem__)]


async def _on_client_loop(request: Coroutine[Any, Any, T]) -> T:
    """Connections belong to one loop. Using the client's leaves none for the caller to close."""
    return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(request, _background.loop()))


def _address(config: RunnableConfig) -> Address:
    names = config["configurable"]
    return Address(
        str(names["thread_id"]), names.get("checkpoint_ns") or "", names.get("checkpoint_id")
    )


def _config(at: Address) -> RunnableConfig:
    names = {"thread_id": at.thread, "checkpoint_ns": at.namespace, "checkpoint_id": at.id}
    return {"configurable": names}
