"""The client's side of workflows: signals, journals, trees and graphs."""

import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Self, Unpack

from ._connection import Connection
from ._durations import from_microseconds, invalid
from ._task_fields import SubmitOptions, names, task_fields
from ._transport import segment
from ._values import Payload, Waiting, WorkflowSummary, encode, shaped, to_inline, to_json


@dataclass(frozen=True)
class JournalEntry:
    """An entry of a task's journal. `settled` is `None` while it is pending.

    `kind` is `step`, `child`, `signal`, `sleep`, `dependency` or `cancel`. `task` is the id of a
    child or a dependency.
    """

    name: str
    kind: str
    settled: datetime | None
    value: Payload | None
    error: str | None
    timed_out: bool
    task: str | None
    record: dict[str, Any] = field(repr=False)


@dataclass(frozen=True)
class TreeTask:
    """A task in a `TaskTree`. `depth` is 0 for the first one."""

    id: str
    depth: int
    state: str
    error: str | None
    workflow: WorkflowSummary | None
    waiting: Waiting | None
    record: dict[str, Any] = field(repr=False)

    @classmethod
    def parse(cls, record: dict[str, Any]) -> Self:
        shaped(record, id=str, depth=int, state=str)
        facts = record["id"], record["depth"], record["state"], record.get("error")
        return cls(*facts, WorkflowSummary._of(record), Waiting._of(record), record)


@dataclass(frozen=True)
class TaskTree:
    """A task and its descendants, depth first. `truncated` tells whether any were left out."""

    tasks: list[TreeTask]
    truncated: bool

    @classmethod
    def parse(cls, record: dict[str, Any]) -> Self:
        return cls([*map(TreeTask.parse, record["tasks"])], record["truncated"])


class GraphTask:
    """A task for `submit_graph`, which starts once the tasks named in `after` have completed."""

    def __init__(
        self,
        capability: str | Sequence[str],
        input: object = None,
        *,
        after: str | Sequence[str] = (),
        **options: Unpack[SubmitOptions],
    ) -> None:
        """Takes the options of `submit`, except `key`."""
        self._spec, self._input = task_fields(capability, options), encode(input)
        self._after = names("after", after)


class Workflows(Connection):
    async def signal(self, id: str, name: str, value: object = None) -> None:
        """Sends a signal to a task, which need not wait for it yet.

        Repeating it changes nothing. Another value, a signal that has timed out and a finished task
        are each a `ConflictError`.
        """
        path = f"/v1/tasks/{segment(id)}/signals/{segment(name)}"
        body = {"value": await self._store(encode(value)[0])}
        await self._http.command("PUT", path, body, warn=True)

    async def supply_result(self, id: str, step: str, result: object) -> None:
        """Like `retry` from `step`, which gets `result` as JSON instead of running again."""
        path = f"/v1/tasks/{segment(id)}/steps/{segment(step)}"
        body = {"value": to_inline(to_json(result).encode())}
        await self._http.command("PUT", path, body, once=True)

    async def journal(self, id: str) -> list[JournalEntry]:
        """Reads a task's journal with all values, in the order of the entries' latest changes."""
        records: dict[str, dict[str, Any]] = {}
        after, more = 0, True
        while more:
            page = await self._journal_page(id, after)
            for record in page["entries"]:
                records.pop(record["name"], None)  # it has changed since an earlier page
                records[record["name"]], after = record, record["seq"]
            more = page["more"]
        return [await self._journal_entry(record) for record in records.values()]

    async def tree(self, id: str, *, limit: int | None = None) -> TaskTree:
        """Reads a task and its descendants, up to `limit` tasks."""
        path = f"/v1/tasks/{segment(id)}/tree"
        return await self._http.json("GET", path, TaskTree.parse, query={"limit": limit}, warn=True)

    async def submit_graph(
        self, tasks: Mapping[str, GraphTask], *, key: str | None = None
    ) -> dict[str, str]:
        """Submits all of the named tasks or none, and returns their ids by name.

        A handler reads a dependency's result with `job.result(name)`. A task with no input and
        exactly one dependency also gets that result as its input. `key` is the idempotency key.
        """
        if not (
            isinstance(tasks, Mapping) and all(isinstance(it, GraphTask) for it in tasks.values())
        ):
            raise invalid("tasks", "a mapping of names to `GraphTask`s", tasks)
        if not isinstance(key, str | None):
            raise invalid("key", "a string", key)
        listed = [
            {"name": name, "after": one._after, "task": await self._task(one._spec, one._input)}
            for name, one in tasks.items()
        ]
        return await self._http.json(
            "POST",
            "/v1/tasks:graph",
            lambda answer: dict(shaped(answer, tasks=dict, existed=bool)["tasks"]),
            {"tasks": listed},
            query=self._scope(),
            headers={"Idempotency-Key": uuid.uuid4().hex if key is None else key},
        )

    async def _journal_page(self, id: str, after: int) -> dict[str, Any]:
        path = f"/v1/tasks/{segment(id)}/journal"
        return await self._http.json("GET", path, journal_page, query={"after": after})

    async def _journal_entry(self, record: dict[str, Any]) -> JournalEntry:
        return JournalEntry(
            name=record["name"],
            kind=record["kind"],
            settled=from_microseconds(record["settled"]) if "settled" in record else None,
            value=Payload(await self._load(record["value"])) if "value" in record else None,
            error=record.get("error"),
            timed_out=record.get("timed_out", False),
            task=record.get("task"),
            record=record,
        )


def journal_page(answer: Any) -> dict[str, Any]:
    page = shaped(answer, entries=list, more=bool)
    for entry in page["entries"]:
        shaped(entry, name=str, kind=str, seq=int)
    return page
