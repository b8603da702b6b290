"""Merges concurrent requests of one kind into batches, without delaying a lone request."""

import asyncio
import contextvars
import copy
import json
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Generic, Protocol, TypeVar

from . import _trace
from ._errors import QuorateError, TimedOutError
from ._transport import RetryErrors, Transport

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
Json = dict[str, Any]

# Half of what a node admits at once, so that a batch does not have to wait for all other clients.
BATCH_ITEMS_MAX = 512
# With one more item, a batch stays below the 1 MiB to which proxies commonly limit a body.
BATCH_BYTES = 768 << 10
# The most seconds for which a slow request holds up the queue behind it.
_QUEUE_WAIT = 0.05
# One item may cause these, also at a proxy, so repeating the whole batch would not help.
ITEM_FAULTS = (400, 403, 413)


class Single(Protocol[T_co]):
    """Sends one item in a request of its own. The options are those of `Transport`."""

    def __call__(self, **options: Any) -> Awaitable[T_co]: ...


@dataclass(frozen=True)
class BatchRoute(Generic[T]):
    """`name` is the list of items in the request, and the list of outcomes in the response."""

    path: str
    name: str
    parse_outcome: Callable[[Any], T | QuorateError]
    query: Json = field(default_factory=dict)


@dataclass(eq=False)
class _Waiter(Generic[T]):
    item: bytes
    deadline: float
    # `None` tells the caller to send its own request.
    outcome: asyncio.Future[T | QuorateError | None]
    batch: "_Batch[T]"
    retry_until: float


@dataclass(eq=False)
class _Batch(Generic[T]):
    # A dictionary keeps the order of arrival, and lets a caller leave in constant time.
    waiters: dict[_Waiter[T], None] = field(default_factory=dict)
    size: int = 0
    errors: RetryErrors = field(default_factory=RetryErrors)
    timer: asyncio.TimerHandle | None = None
    sending: asyncio.Task[None] | None = None

    def waiting(self) -> list[_Waiter[T]]:
        return [waiter for waiter in self.waiters if not waiter.outcome.done()]


@dataclass
class _Lane(Generic[T]):
    """The latest request in flight, and the batch that fills behind it. A full batch is sent."""

    in_flight: object
    queued: _Batch[T] = field(default_factory=_Batch)


class Merger(Generic[T]):
    """Every item must be safe to repeat, and `T` must not include `None`."""

    def __init__(self, http: Transport, route: BatchRoute[T]) -> None:
        self._http, self._route = http, route
        # Futures belong to one event loop. A loop without a request in flight has no lane.
        self._lanes: dict[asyncio.AbstractEventLoop, _Lane[T]] = {}

    async def send(
        self,
        single: Single[T],
        item: Callable[[], Json],
        timeout: float,
        retry_until: float = math.inf,
    ) -> T:
        """Sends `single` if no request is in flight, and otherwise queues `item()` for a batch."""
        # A request has only one parent span.
        if _trace.is_sampled():
            return await single(timeout=timeout)

        loop = asyncio.get_running_loop()
        if loop not in self._lanes:
            self._lanes[loop] = _Lane(single)
            try:
                return await single(timeout=timeout)
            finally:
                self._ended(loop, single)
        waiter = self._enqueue(loop, item(), loop.time() + timeout, retry_until)
        try:
            outcome = await _outcome(waiter)
            errors = RetryErrors(uncertain=copy.copy(waiter.batch.errors.uncertain))
            if isinstance(outcome, QuorateError):
                if not outcome.transient:
                    raise outcome
                errors.add(outcome, had_no_effect=outcome.kind == "busy")
            elif outcome is not None:
                return outcome
            return await single(timeout=waiter.deadline - loop.time(), errors=errors)
        finally:
            self._ended(loop, waiter)

    def _enqueue(
        self, loop: asyncio.AbstractEventLoop, fields: Json, deadline: float, retry_until: float
    ) -> _Waiter[T]:
        item = json.dumps(fields).encode()
        size = len(item)

        lane = self._lanes[loop]
        if lane.queued.size + size > BATCH_BYTES and lane.queued.waiting():
            self._flush(loop)
        batch = lane.queued
        waiter = _Waiter(item, deadline, loop.create_future(), batch, retry_until)
        batch.waiters[waiter] = None
        batch.size += size
        if len(batch.waiters) >= BATCH_ITEMS_MAX:
            self._flush(loop)
        elif not batch.timer:
            batch.timer = loop.call_later(_QUEUE_WAIT, self._flush, loop)
        return waiter

    def _ended(self, loop: asyncio.AbstractEventLoop, request: object) -> None:
        if (lane := self._lanes.get(loop)) and lane.in_flight is request:
            self._flush(loop)

    def _flush(self, loop: asyncio.AbstractEventLoop) -> None:
        lane = self._lanes[loop]
        batch, lane.queued = lane.queued, _Batch()
        if batch.timer:
            batch.timer.cancel()
        match batch.waiting():
            case []:
                del self._lanes[loop]
            case [waiter]:
                lane.in_flight = waiter
                waiter.outcome.set_result(None)
            case _:
                # The empty context keeps one caller's trace out of the shared request.
                task = loop.create_task(self._send_batch(batch), context=contextvars.Context())
                lane.in_flight = batch.sending = task
                # This runs after the callers have resumed, so their next items share a batch too.
                task.add_done_callback(lambda _: self._ended(loop, task))

    async def _send_batch(self, batch: _Batch[T]) -> None:
        route, sent = self._route, batch.waiting()

        def body() -> bytes:
            """Each attempt leaves out the callers that no longer wait."""
            sent[:] = batch.waiting()
            if not sent:
                raise asyncio.CancelledError
            items = b",".join(waiter.item for waiter in sent)
            return b'{"%b":[%b]}' % (route.name.encode(), items)

        def parse(data: bytes) -> dict[_Waiter[T], T | QuorateError]:
            outcomes = map(route.parse_outcome, json.loads(data)[route.name])
            return dict(zip(sent, outcomes, strict=True))

        now = asyncio.get_running_loop().time()
        deadline = max((one.deadline for one in sent), default=now)
        outcomes: dict[_Waiter[T], T | QuorateError] = {}
        try:
            outcomes = await self._http.fetch(
                "POST",
                route.path,
                parse,
                body,
                query=route.query,
                timeout=deadline - now,
                retry_until=max((waiter.retry_until for waiter in sent), default=0),
                to_leader=True,
                final=ITEM_FAULTS,
                errors=batch.errors,
            )
        except QuorateError as error:
            if error.transient and error.status not in ITEM_FAULTS:  # the time is up
                for waiter in batch.waiting():
                    waiter.outcome.set_exception(copy.copy(error))
        finally:
            for waiter in batch.waiting():
                waiter.outcome.set_result(outcomes.get(waiter))


async def _outcome(waiter: _Waiter[T]) -> T | QuorateError | None:
    batch = waiter.batch
    try:
        async with asyncio.timeout_at(waiter.deadline):
            return await waiter.outcome
    except QuorateError:
        raise
    except TimeoutError:
        error = copy.copy(batch.errors.reported)
        raise error or TimedOutError("no node answered in time", "timeout") from None
    except asyncio.CancelledError:
        # After a timeout, the batch runs to its own deadline, so that the client leaves that node.
        if batch.sending and not batch.waiting():
            batch.sending.cancel()
        raise
    finally:
        del batch.waiters[waiter]
        batch.size -= len(waiter.item)
