"""Adds, reads, pauses and removes schedules."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal, Self, Unpack
from zoneinfo import ZoneInfo

from ._connection import Connection
from ._durations import from_microseconds, invalid
from ._task_fields import TaskOptions, task_fields
from ._transport import segment
from ._values import encode, shaped, without_none

Overlap = Literal["allow", "skip", "queue", "cancel"]


@dataclass(frozen=True)
class Schedule:
    """A schedule, with its `next` and `last` firing in UTC and the number of tasks `fired`.

    `record` is the API's whole JSON record.
    """

    name: str
    cron: str
    time_zone: str
    paused: bool
    next: datetime | None
    last: datetime | None
    fired: int
    last_task: str | None
    record: dict[str, Any] = field(repr=False)

    @property
    def overlap(self) -> Overlap:
        """The treatment of a firing while the previous task is unfinished."""
        rule: Overlap = self.record["overlap"]
        return rule

    @classmethod
    def parse(cls, record: dict[str, Any]) -> Self:
        shaped(record, name=str, cron=str, paused=bool)
        plain = ("name", "cron", "time_zone", "paused", "fired", "last_task")
        return cls(
            **{name: record[name] for name in plain},
            next=record["next"] and from_microseconds(record["next"]),
            last=record["last"] and from_microseconds(record["last"]),
            record=record,
        )


class Schedules(Connection):
    async def add_schedule(
        self,
        name: str,
        cron: str,
        capability: str | Sequence[str],
        input: object = None,
        *,
        time_zone: str | ZoneInfo | None = None,
        paused: bool = False,
        overlap: Overlap | None = None,
        **options: Unpack[TaskOptions],
    ) -> Schedule:
        """Adds a schedule that submits a task at the times of `cron`, by default in UTC.

        Takes the options of `submit`, except `key`, `delay`, `not_before` and `deadline`. Adding
        the same definition again changes nothing, and another one raises `ConflictError`. The
        node's warnings, such as of a misread expression, go to the logger `quorate`.

        `overlap` treats a firing while the previous task is unfinished: `allow` it (the default),
        `skip` it, `queue` it until that task has finished, or `cancel` that task.
        """
        zone = time_zone.key if isinstance(time_zone, ZoneInfo) else time_zone
        if time_zone is not None and not isinstance(zone, str):
            raise invalid("time_zone", "an IANA name or a ZoneInfo", time_zone)
        task = await self._task(task_fields(capability, options, TaskOptions), encode(input))
        body = without_none(
            name=name, cron=cron, time_zone=zone, paused=paused, overlap=overlap, task=task
        )
        return await self._http.json(
            "POST", "/v1/schedules", Schedule.parse, body, query=self._scope(), once=True, warn=True
        )

    async def schedules(self) -> list[Schedule]:
        """Lists the schedules."""
        return [one async for one in self._pages("/v1/schedules", "schedules", Schedule.parse)]

    async def schedule(self, name: str) -> Schedule:
        """Reads a schedule."""
        path = f"/v1/schedules/{segment(name)}"
        return await self._http.json("GET", path, Schedule.parse, query=self._scope())

    async def pause_schedule(self, name: str) -> None:
        """Pauses a schedule. The firings that fall into the pause are never submitted."""
        await self._change("POST", f"/v1/schedules/{segment(name)}/pause")

    async def resume_schedule(self, name: str) -> None:
        """Continues a schedule with its next firing after now."""
        await self._change("POST", f"/v1/schedules/{segment(name)}/resume")

    async def remove_schedule(self, name: str) -> None:
        """Removes a schedule. Its tasks stay."""
        await self._change("DELETE", f"/v1/schedules/{segment(name)}")
