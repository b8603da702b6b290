"""Submits one task, or many in batches."""

import asyncio
import hashlib
import json
import math
import time
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from functools import cached_property, partial
from typing import Any, TypeVar, Unpack

from . import _trace
from ._connection import Connection
from ._durations import Duration, invalid
from ._errors import QuorateError, SubmitManyError, from_problem
from ._merger import BATCH_BYTES, BATCH_ITEMS_MAX, BatchRoute, Merger
from ._task_fields import SubmitOptions, task_fields
from ._values import Payload, Task, encode, shaped

T = TypeVar("T")

_KEY_BYTES_MAX = 256
_RETRY_PAUSE = 0.25


class Submissions(Connection):
    async def submit(
        self,
        capability: str | Sequence[str],
        input: object = None,
        *,
        key: str | None = None,
        queue: str | None = None,
        priority: int | None = None,
        fairness_key: str | None = None,
        routing_key: str | None = None,
        cost: int | None = None,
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

        `key` is the idempotency key. Within a priority, each `fairness_key`, such as a tenant's
        name, gets its share of the slots. The balancer sees `routing_key`, by which it may keep
        related tasks on one agent, and `cost`, an estimate of the effort in a unit of your choice.
        `fields` sets any other task field of the API.

        Concurrent submissions share requests. Each keeps its own key, error and trace.

        An input above 64 KiB is stored as a blob. A `cost` is a whole number below 2^32.
        """
        options = SubmitOptions(
            queue=queue,
            priority=priority,
            fairness_key=fairness_key,
            routing_key=routing_key,
            cost=cost,
            labels=labels,
            delay=delay,
            not_before=not_before,
            deadline=deadline,
            attempts=attempts,
            backoff=backoff,
            backoff_max=backoff_max,
            queue_timeout=queue_timeout,
            start_timeout=start_timeout,
            run_timeout=run_timeout,
            heartbeat_timeout=heartbeat_timeout,
            fields=fields,
        )
        return await self._submit(task_fields(capability, options), input, key)

    async def _submit(self, spec: dict[str, Any], input: object, key: str | None) -> str:
        id, _ = await self._submit_held(spec, input, key, 0)
        return id

    async def _submit_held(
        self,
        spec: dict[str, Any],
        input: object,
        key: str | None,
        hold: float,
        retry_until: float = math.inf,
    ) -> tuple[str, Task | None]:
        """Returns the id, and also the task if the node saw it end within `hold` seconds."""
        key = uuid.uuid4().hex if key is None else key
        task = await self._task(spec, encode(input), key, retry_until=retry_until)
        if hold <= 0 or task["idempotency_key"] is None:
            return await self._submit_merged(task, retry_until), None

        query = self._scope(wait_ms=round(hold * 1000))
        return await self._http.json(
            "POST",
            "/v1/tasks",
            _held,
            task,
            query=query,
            to_leader=True,
            linger=hold,
            retry_until=retry_until,
        )

    async def _submit_merged(self, task: dict[str, Any], retry_until: float = math.inf) -> str:
        parse = partial(shaped, id=str, existed=bool)

        async def single(**options: Any) -> str:
            submitted = await self._post_tasks(parse, task, retry_until=retry_until, **options)
            return str(submitted["id"])

        if task["idempotency_key"] is None:  # `fields` has removed it, so a repeat is not safe
            return await single()

        def item() -> dict[str, Any]:
            task.setdefault("trace", _trace.id_for_task())
            return task

        try:
            return await self._merger.send(single, item, self._http.timeout, retry_until)
        except QuorateError as error:
            if error.trace is None and not error.transient:  # the problem of a batch's item
                error.trace = task.get("trace")
            raise

    @cached_property
    def _merger(self) -> Merger[str]:
        return Merger(self._http, BatchRoute("/v1/tasks", "tasks", _outcome, query=self._scope()))

    async def _post_tasks(self, parse: Callable[[Any], T], body: object, **options: Any) -> T:
        return await self._http.json(
            "POST", "/v1/tasks", parse, body, query=self._scope(), to_leader=True, **options
        )

    async def submit_many(
        self,
        capability: str | Sequence[str],
        inputs: Iterable[object],
        *,
        key: str | None = None,
        **options: Unpack[SubmitOptions],
    ) -> list[str]:
        """Submits a task for each of any number of inputs, and returns the ids in the same order.

        Takes the options of `submit`. Input N gets the idempotency key `KEY/N`, so a repeat with
        the same `key`, inputs and options creates no task twice. The tasks are not submitted
        atomically: `SubmitManyError` tells which were accepted, and has the `key` for a repeat.

        For a repeat, pass all the inputs in the same order, and reuse a computed `deadline` or
        `not_before`. A task that differs from the accepted one is a conflict.
        """
        is_one = isinstance(inputs, str | bytes | bytearray | memoryview | Mapping | Payload)
        if is_one or not isinstance(inputs, Iterable):
            raise invalid("inputs", "a list or another iterable of inputs", inputs)
        if not isinstance(key, str | None):
            raise invalid("key", "a string", key)
        spec, key = task_fields(capability, options), uuid.uuid4().hex if key is None else key
        if "idempotency_key" in spec:
            raise QuorateError("the tasks cannot share an `idempotency_key`; pass `key`", "invalid")
        # An input that cannot be encoded is found before any task exists.
        encoded = [_encode_at(index, one) for index, one in enumerate(inputs)]
        ids: list[str | None] = [None] * len(encoded)
        batch: dict[int, dict[str, Any]] = {}
        size = 0
        try:
            for index, one in enumerate(encoded):
                batch[index] = await self._task(spec, one, _key_at(key, index))
                size += len(json.dumps(batch[index]))
                if len(batch) == BATCH_ITEMS_MAX or size >= BATCH_BYTES or index + 1 == len(ids):
                    await self._submit_batch(batch, ids)
                    batch, size = {}, 0
        except QuorateError as cause:
            raise SubmitManyError._after(cause, ids, key) from cause
        return [id for id in ids if id is not None]

    async def _submit_batch(self, batch: dict[int, dict[str, Any]], ids: list[str | None]) -> None:
        """Fills in `ids`. Repeats the tasks that a full queue has refused, while any get in."""
        progressed = time.monotonic()
        while True:
            body, parse = {"tasks": list(batch.values())}, partial(_outcomes, len(batch))
            outcomes = await self._post_tasks(parse, body)
            errors = []
            for index, outcome in zip(list(batch), outcomes, strict=True):
                if isinstance(outcome, str):
                    ids[index], progressed = outcome, time.monotonic()
                    del batch[index]
                else:
                    outcome.args = (f"input {index}: {outcome}",)
                    errors.append(outcome)
            if not errors:
                return
            error = min(errors, key=lambda error: error.transient)
            if not error.transient or time.monotonic() - progressed >= self._http.timeout:
                raise error
            await asyncio.sleep(min(max(error.retry_after, _RETRY_PAUSE), 1))


def _held(answer: Any) -> tuple[str, Task | None]:
    shaped(answer, id=str, existed=bool)
    return answer["id"], Task.parse(answer["task"]) if answer.get("task") else None


def _encode_at(index: int, input: object) -> tuple[bytes, str]:
    try:
        return encode(input)
    except (TypeError, ValueError) as error:
        error.add_note(f"This is input {index}. No task was submitted.")
        raise


def _key_at(key: str, index: int) -> str:
    """Derives a task's key as the API does from a batch's `Idempotency-Key`."""
    own = f"{key}/{index}"
    fits = len(own.encode()) <= _KEY_BYTES_MAX
    return own if fits else f"{hashlib.sha256(key.encode()).hexdigest()}/{index}"


def _outcomes(count: int, answer: Any) -> list[str | QuorateError]:
    if len(answer["tasks"]) != count:
        raise ValueError("each task has one outcome")
    return [_outcome(one) for one in answer["tasks"]]


def _outcome(one: Any) -> str | QuorateError:
    if "problem" in one:
        return from_problem(one["problem"])
    return str(shaped(one["submitted"], id=str)["id"])
