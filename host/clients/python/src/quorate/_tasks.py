"""Reads, awaits, lists and changes tasks."""

import asyncio
import codecs
import time
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Self, Unpack

from ._deadline import Deadline
from ._durations import Duration, invalid, limit, milliseconds
from ._errors import (
    NotFoundError,
    OutputRestartedError,
    PermanentError,
    QuorateError,
    TaskFailedError,
    TimedOutError,
)
from ._events import Event, read_events
from ._submissions import Submissions
from ._task_fields import SubmitOptions, names, task_fields
from ._transport import segment
from ._turn import SessionId, current_turn
from ._values import Payload, RunInfo, Task, from_inline, shaped
from ._waits import Waits

# Seconds for which one node may work through the tasks that match a filter.
_BULK_WAIT = 10.0
# Beyond this many calls of `run`, merged submissions and waits need fewer requests than held ones.
_HELD_RUNS_MAX = 4
# Seconds for which a node holds a submission. Until then, the client does not know the task's id.
_SUBMISSION_HOLD = 1.0
# Seconds for which a node holds a cancel, until it knows whether a running task is a workflow.
_CANCEL_HOLD = 4.0


@dataclass(frozen=True)
class Progress:
    """What a running task has last reported. `done` is from 0 to 1."""

    done: float
    note: str


@dataclass(frozen=True)
class OutputChunk:
    """Bytes of a task's output, which start at `offset` within the output of one `attempt`.

    With `restarts`, an `offset` of 0 after earlier chunks means that a new attempt has started over.
    `text` has the characters that end in this chunk, with U+FFFD for bytes that are not UTF-8.
    """

    data: bytes
    text: str
    attempt: int
    offset: int


@dataclass(frozen=True)
class Explanation:
    """Why a task waits, if it does, and the policies' decisions about it in the API's JSON."""

    waits: str | None
    decisions: list[dict[str, Any]]
    recoveries: list[dict[str, Any]]
    record: dict[str, Any] = field(repr=False)

    @classmethod
    def parse(cls, record: dict[str, Any]) -> Self:
        shaped(record, task=str, decisions=list)
        return cls(record.get("waits"), record["decisions"], record.get("recoveries", []), record)

    @property
    def run(self) -> RunInfo | None:
        """The same as the task's `run`."""
        return RunInfo._of(self.record)


@dataclass(frozen=True)
class Retried:
    """The number of tasks that were queued again, and of those `skipped` for a passed deadline."""

    count: int
    skipped: int


class Tasks(Submissions):
    _runs = 0

    @cached_property
    def _waits(self) -> Waits:
        return Waits(self._http)

    async def close(self) -> None:
        """Closes the connections."""
        await self._waits.close()
        await super().close()

    async def task(self, id: str) -> Task:
        """Reads a task."""
        return await self._http.json("GET", f"/v1/tasks/{segment(id)}", Task.parse)

    async def wait(self, id: str, *, timeout: Duration | None = None) -> Task:
        """Waits until a task has ended in any way. The task goes on after a timeout.

        If its run is failing or paused, that is logged once, and named in a `TimedOutError`.

        A client's concurrent waits share at most 14 requests, each for up to 10,000 tasks.
        """
        return await self._wait(id, limit("timeout", timeout))

    async def _wait(self, id: str, timeout: float, elapsed: float = 0) -> Task:
        with self._waits.failing_runs() as runs, runs.watching(id) as watched:
            try:
                async with asyncio.timeout(timeout - elapsed):
                    await self._refuse_deadlock(id)
                    return await self._waits.wait(id)
            except QuorateError:
                raise
            except TimeoutError:
                detail = f"task {id} has not ended after {timeout:g} s"

            if failure := await runs.explain(watched):
                detail += f": {failure}"
            raise TimedOutError(detail, "timeout")

    async def _refuse_deadlock(self, id: str) -> None:
        """Raises if the caller is the turn that has to end before the task `id` can."""
        if not (turn := current_turn.get()):
            return
        session = turn.session
        task = await self.task(id)
        if task.finished or id == turn.task or SessionId.of(task.record["spec"]) != session:
            return

        # The caller may have outlived its turn.
        try:
            own = await self.task(turn.task)
        except NotFoundError:
            return
        if not own.finished:
            raise PermanentError(
                f"turn {turn.task} would wait for ever for {id}, a later turn of its own session;"
                " use `job.spawn` for work whose result it needs"
            )

    async def result(self, id: str, *, timeout: Duration | None = None) -> Payload:
        """Waits for a task's result. Raises `TaskFailedError` if the task ends without one."""
        deadline = Deadline(limit("timeout", timeout))
        return await self._result_of(await self.wait(id, timeout=timeout), deadline)

    async def _result_of(self, task: Task, deadline: Deadline) -> Payload:
        """The deadline ends the retries, but not a running download."""
        result = _completed(task).record["result"]
        return Payload(await self._load(result, retry_until=deadline.retry_until))

    async def run(
        self,
        capability: str | Sequence[str],
        input: object = None,
        *,
        key: str | None = None,
        timeout: Duration | None = None,
        **options: Unpack[SubmitOptions],
    ) -> Payload:
        """Does `submit` and then `result`. A short task takes only one request.

        `timeout` counts from the start, but does not interrupt the submission. The task goes on
        after a timeout, and a repeat with the same `key` waits for that task again. If no node
        confirms the submission, `timeout` ends its retries with `UnavailableError`.
        """
        timeout = limit("timeout", timeout)
        spec = task_fields(capability, options)
        started = time.monotonic()
        deadline = Deadline(timeout)

        self._runs += 1
        try:
            hold = min(timeout, _SUBMISSION_HOLD) if self._runs <= _HELD_RUNS_MAX else 0
            id, task = await self._submit_held(spec, input, key, hold, deadline.retry_until)
            task = task or await self._wait(id, timeout, time.monotonic() - started)
        finally:
            self._runs -= 1

        return await self._result_of(task, deadline)

    async def follow(self, id: str, *, restarts: bool = False) -> AsyncGenerator[OutputChunk, None]:
        """Iterates over a task's output while it runs, and resumes at any node.

        Ends when the task has completed, and raises `TaskFailedError` if it ends in another way.
        The chunks of the last attempt add up to the result, also for a reader that comes late.

        Raises `OutputRestartedError` if a new attempt starts over after the first chunk. With
        `restarts`, the iteration goes on, and you discard what you have at each `offset` of 0.

        The leader keeps only the last 1 MiB of a running task's output. A reader that starts or
        falls further behind gets nothing more until the task completes or starts over.
        """

        def parse(name: str, _: str, data: Any) -> tuple[bytes, int, int] | Task | None:
            if name == "task" and (task := Task.parse(data)).finished:
                return task
            if name != "output":
                return None

            shaped(data, attempt=int, offset=int)
            return from_inline(data["chunk"]), data["attempt"], data["offset"]

        if not isinstance(restarts, bool):
            raise invalid("restarts", "a bool", restarts)

        await self._refuse_deadlock(id)
        position: dict[str, int] = {}
        decoder = codecs.getincrementaldecoder("utf-8")("replace")
        events = self._http.events(f"/v1/tasks/{segment(id)}/output", position, parse)
        async with aclosing(events):
            while not isinstance(event := await anext(events), Task):
                data, attempt, offset = event
                if offset == 0 and position.get("offset") and not restarts:
                    raise _restarted(id, attempt)
                if offset == 0:
                    decoder.reset()
                position.update(attempt=attempt, offset=offset + len(data))
                yield OutputChunk(data, decoder.decode(data), attempt, offset)
        _completed(event)
        if text := decoder.decode(b"", final=True):
            yield OutputChunk(b"", text, **position)

    async def events(
        self, id: str, *, after: int = 0, follow: bool = True
    ) -> AsyncGenerator[Event, None]:
        """Iterates over the events of a task or turn, up to its `end`, and resumes at any node.

        `after=0` starts at the oldest event that is kept. Without `follow`, the iteration ends at
        the latest event. An offset that has expired raises an error of the kind `compacted`.
        """
        if follow:
            await self._refuse_deadlock(id)

        events = read_events(self._http, f"/v1/tasks/{segment(id)}/events", {}, after, follow)
        async with aclosing(events):
            async for event in events:
                yield event
                if event.kind == "end":
                    return

    async def progress(self, id: str) -> Progress | None:
        """Reads a running task's progress. Returns `None` if its attempt has reported none."""
        return await self._http.json("GET", f"/v1/tasks/{segment(id)}/progress", _progress)

    async def why(self, id: str) -> Explanation:
        """Explains why a task waits, and where and why its attempts ran."""
        return await self._http.json("GET", f"/v1/tasks/{segment(id)}/why", Explanation.parse)

    def tasks(
        self,
        *,
        state: str | None = None,
        queue: str | None = None,
        labels: Mapping[str, str | None] | None = None,
        capability: str | Sequence[str] | None = None,
        roots: bool = False,
        waiting: bool | None = None,
        paused: bool = False,
        newest: bool = False,
        key: str | None = None,
        limit: int | None = None,
    ) -> AsyncGenerator[Task, None]:
        """Iterates over the tasks that match all filters, by id or the `newest` first.

        A label whose value is `None` matches any value. `roots` leaves out child tasks. `limit`
        bounds the total; pages are fetched as they are needed.

        `waiting=True` selects the tasks that wait for a signal, child, sleep or dependency, whose
        `state` is `queued`. `waiting=False` leaves them out. `key` finds the task that was submitted
        with this idempotency key. `paused` selects the runs that have paused after a failure.
        """
        if limit is not None and (not isinstance(limit, int) or limit < 0):
            raise invalid("limit", "an integer of at least 0", limit)
        if not isinstance(waiting, bool | None):
            raise invalid("waiting", "True, False or None", waiting)

        query = _filters(state, queue, labels, capability) | {"order": "newest" if newest else None}
        query["roots"] = True if roots else None
        query["waiting"] = waiting
        query["paused"] = _only_if("paused", paused)
        query["idempotency_key"] = key
        return self._pages("/v1/tasks", "tasks", Task.parse, limit, **query)

    async def cancel(self, id: str, *, grace: Duration | None = None) -> None:
        """Cancels a task, and its children unless they are detached.

        A workflow's handler gets `Cancelled`, and may compensate. `grace` limits the time for that,
        and `grace=0` ends the run at once.
        """
        path, query = f"/v1/tasks/{segment(id)}/cancel", {"grace_ms": milliseconds("grace", grace)}
        await self._http.command("POST", path, query=query, once=True, linger=_CANCEL_HOLD)

    async def cancel_all(
        self,
        *,
        state: str | None = None,
        queue: str | None = None,
        labels: Mapping[str, str | None] | None = None,
        capability: str | Sequence[str] | None = None,
        grace: Duration | None = None,
    ) -> int:
        """Cancels the tasks that match the filters, of which it needs one. Returns their number."""
        filters = _filters(state, queue, labels, capability)
        if not any(filters.values()):
            advice = "pass `state`, `queue`, `labels` or `capability`"
            raise QuorateError(f"`cancel_all` needs a filter; {advice}", "invalid")
        query = self._scope(**filters, grace_ms=milliseconds("grace", grace))
        return await self._http.json(
            "POST",
            "/v1/tasks:cancel",
            lambda counts: int(shaped(counts, count=int)["count"]),
            query=query,
            once=True,
            wait=_BULK_WAIT,
        )

    async def retry(self, id: str, *, from_step: str | None = None) -> None:
        """Queues a dead-lettered, cancelled, retrying or paused task again, with its journal.

        With `from_step`, it forgets that step and whatever began after it, so that they run again.
        """
        path = f"/v1/tasks/{segment(id)}/retry"
        await self._http.command("POST", path, query={"from": from_step}, once=True)

    async def retry_all(
        self,
        *,
        state: str | None = None,
        queue: str | None = None,
        labels: Mapping[str, str | None] | None = None,
        capability: str | Sequence[str] | None = None,
        paused: bool = False,
    ) -> Retried:
        """Retries the tasks that match the filters of `tasks`.

        `state` defaults to `dead-letter`, unless `paused` selects the paused runs.
        """

        def parse(counts: Any) -> Retried:
            return Retried(shaped(counts, count=int, skipped=int)["count"], counts["skipped"])

        filters = _filters(state, queue, labels, capability)
        query = self._scope(**filters, paused=_only_if("paused", paused))
        return await self._http.json(
            "POST", "/v1/tasks:retry", parse, query=query, once=True, wait=_BULK_WAIT
        )

    async def remove(self, id: str, *, tree: bool = True) -> None:
        """Removes a finished task and all of its descendants, and frees their idempotency keys.

        Raises `ConflictError` if any of them is unfinished. `tree=False` keeps the descendants.
        """
        if not isinstance(tree, bool):
            raise invalid("tree", "a bool", tree)

        path = f"/v1/tasks/{segment(id)}"
        query = {} if tree else {"tree": "false"}
        await self._http.command("DELETE", path, query=query, once=True, wait=_BULK_WAIT)


def _filters(
    state: str | None,
    queue: str | None,
    labels: Mapping[str, str | None] | None,
    capability: str | Sequence[str] | None,
) -> dict[str, Any]:
    labels = {} if labels is None else labels
    if not (
        isinstance(labels, Mapping) and all(isinstance(it, str | None) for it in labels.values())
    ):
        raise invalid("labels", "a mapping of strings to strings or None", labels)
    return {
        "state": state,
        "queue": queue,
        "label": [name if it is None else f"{name}={it}" for name, it in labels.items()] or None,
        "capability": None if capability is None else names("capability", capability),
    }


def _only_if(name: str, is_set: bool) -> bool | None:
    """Leaves out a filter that is off, because the API reads `false` as the opposite filter."""
    if not isinstance(is_set, bool):
        raise invalid(name, "a bool", is_set)
    return True if is_set else None


def _progress(answer: Any) -> Progress | None:
    if (progress := answer["progress"]) is None:
        return None
    return Progress(progress["done_ppm"] / 1_000_000, progress["note"])


def _restarted(id: str, attempt: int) -> OutputRestartedError:
    detail = (
        f"attempt {attempt} of task {id} has started its output over; discard what you have read,"
        " and follow the task again or pass `restarts=True`"
    )
    return OutputRestartedError(detail, "restarted")


def _completed(task: Task) -> Task:
    if task.state != "completed":
        cause = f": {task.error}" if task.error else ""
        raise TaskFailedError(f"task {task.id} ended as {task.state}{cause}", task.state)
    return task
