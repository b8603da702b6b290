"""What a handler has asked for, and the waits of its branches."""

import asyncio
import contextvars
import threading
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any

from .._link import Json
from .._stored.results import ResultCodec


@dataclass(slots=True)
class StepPlan:
    function: Callable[..., object]
    args: Sequence[object]
    # In seconds.
    timeout: float | None
    codec: ResultCodec
    is_interruptible: bool


@dataclass(eq=False, slots=True)
class Operation:
    """`kind` is `step`, `child`, `send`, `signal`, `sleep`, `patch` or `dependency`."""

    name: str
    kind: str
    # The core's `Entry` in JSON. If there is an `input`, its span and two braces complete that.
    entry: str
    input: bytes | None = None
    plan: StepPlan | None = None

    # Set once a branch has claimed the operation, with that branch's loop and, for a step, its context.
    number: int | None = None
    branch: object = None
    loop: asyncio.AbstractEventLoop | None = None
    context: contextvars.Context | None = None
    # Whether it is from `job.start`, and the handler has yet to deal with it.
    is_eager: bool = False
    # Whether a graceful cancel had interrupted the handler when it was asked for.
    is_compensation: bool = False

    # The encoded result and the types, or the exception, of a step's latest try in this attempt.
    result: tuple[bytes, str | None] | None = None
    raised: BaseException | None = None
    # The failure that the handler has got.
    error: BaseException | None = None


@dataclass(eq=False, slots=True)
class Wait:
    """One branch's wait for operations, or for the answers to other requests."""

    branch: object
    loop: asyncio.AbstractEventLoop | None
    operations: Sequence[Operation] = ()
    is_race: bool = False
    # A step goes on after its handler has returned, and may still read.
    is_in_step: bool = False
    requests: Sequence[int] = ()
    # The news that has answered the requests so far, each with the data of its batch.
    answers: tuple[tuple[Json, bytes], ...] = ()
    is_over: bool = False
    error: BaseException | None = None
    # A try that the waiting thread is to run itself.
    to_run: Callable[[], Coroutine[Any, Any, None]] | None = None
    # A task awaits a future, and a thread acquires a lock.
    future: asyncio.Future[None] | None = None
    latch: "threading.Lock | None" = None


def part_of(data: bytes, span: list[int] | None) -> bytes | None:
    return None if span is None else data[span[0] : span[1]]
