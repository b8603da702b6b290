"""Leases that keep themselves alive, and the locks that they hold."""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Any

from ._deadline import Deadline
from ._durations import Duration, limit, milliseconds, seconds
from ._errors import ConflictError, LockLostError, QuorateError, TimedOutError
from ._transport import Transport, segment
from ._values import shaped
from ._workflow import locks

# A waiter repeats its request after this many seconds, which bounds its wait at a silent node.
_LOCK_WAIT = 60.0
# Seconds beyond its `timeout` that a waiter gives a node to answer, and that a client which
# has given up waits for the revocation of its lease.
_SLACK = 0.5
# The longest TTL, in seconds, that is granted without an idempotency key. A shard keeps each key
# for minutes, which would limit the rate of locks. Without a key, a retry can leave a spare lease
# that holds nothing, but counts towards the limits on leases until it expires.
_UNKEYED_TTL_MAX = 60.0


class Lease:
    """A lease. Keys that are attached to it are deleted when it ends."""

    def __init__(self, id: str, expires: float) -> None:
        self.id = id
        self._expires = expires
        self._is_given_up = False

    @property
    def lost(self) -> bool:
        """Whether the lease has ended, or no keepalive has succeeded for its TTL."""
        return time.monotonic() >= self._expires


class Lock:
    """A held lock. Pass the fencing `token` to the resource that the lock protects."""

    def __init__(self, lease: Lease, token: int) -> None:
        self.lease = lease
        self.token = token

    @property
    def lost(self) -> bool:
        """Whether another client may hold the lock now."""
        return self.lease.lost


@asynccontextmanager
async def lease(http: Transport, key: str, ttl: Duration) -> AsyncIterator[Lease]:
    ttl = seconds("ttl", ttl)
    body = {"segment": key.partition("/")[0], "ttl_ms": milliseconds("ttl", ttl)}
    query = {"namespace": http.namespace}
    needs_key = ttl > _UNKEYED_TTL_MAX

    sent = time.monotonic()
    granted = await http.json(
        "POST", "/v1/leases", partial(shaped, lease=str), body, query=query, once=needs_key
    )
    held = Lease(granted["lease"], sent + ttl)
    keeper = asyncio.create_task(_keep_alive(http, held, ttl))
    try:
        yield held
    except asyncio.CancelledError:
        held._is_given_up = True
        raise
    finally:
        keeper.cancel()
        timeout = min(ttl, http.timeout, _SLACK if held._is_given_up or held.lost else math.inf)
        held._expires = -math.inf
        with suppress(QuorateError):  # the lease then expires by itself
            await http.command("DELETE", f"/v1/leases/{held.id}", query=query, timeout=timeout)


async def _keep_alive(http: Transport, held: Lease, ttl: float) -> None:
    while True:
        await asyncio.sleep(max(held._expires - time.monotonic() - ttl * 2 / 3, 0.05))
        sent = time.monotonic()
        try:
            path = f"/v1/leases/{held.id}/keep"
            await http.json("POST", path, partial(shaped, term_ms=int), timeout=ttl / 3)
            held._expires = sent + ttl
        except QuorateError as error:
            if not error.transient:
                held._expires = -math.inf
                return


@asynccontextmanager
async def lock(
    http: Transport, name: str, ttl: Duration, timeout: Duration | None
) -> AsyncIterator[Lock]:
    async with acquire(http, name, ttl, timeout) as held:
        with guarding(name, held, asyncio.current_task()):
            yield held


@contextmanager
def guarding(name: str, held: Lock, task: asyncio.Task[object] | None) -> Iterator[None]:
    """Wraps the block of a lock, in the holder's own context."""
    try:
        with locks.holding(name, task):
            yield
    finally:
        if is_lost := held.lost:
            locks.on_lost()

    # An exception of the block says more.
    if is_lost:
        raise LockLostError(
            f"the lock {name!r} was lost before its block ended, so another client may have held it"
            " meanwhile; check what the block has done, and raise `ttl` if its holder was blocked",
            "conflict",
        )


@asynccontextmanager
async def acquire(
    http: Transport, name: str, ttl: Duration, timeout: Duration | None
) -> AsyncIterator[Lock]:
    deadline = Deadline(limit("timeout", timeout))
    what = f"the request for lock {name!r}"
    async with AsyncExitStack() as stack:
        async with deadline.limit(what):
            held = await stack.enter_async_context(lease(http, name, ttl))

        try:
            async with deadline.limit(what, slack=_SLACK):
                token = await _wait_in_queue(http, name, held, deadline)
        except QuorateError as error:
            has_answer = error.status is not None and error.kind != "unavailable"
            held._is_given_up = not has_answer
            raise

        if token is None:
            raise ConflictError(f"the lease ended while it waited for lock {name!r}", "conflict")
        yield Lock(held, token)


async def _wait_in_queue(http: Transport, name: str, held: Lease, deadline: Deadline) -> int | None:
    while True:
        try:
            return await _acquire(http, name, held, min(deadline.left, _LOCK_WAIT))
        except (TimedOutError, ConflictError) as error:
            if deadline.left <= 0.001:
                raise TimedOutError(str(error), "timeout", error.status) from None
            if isinstance(error, ConflictError):
                raise


async def _acquire(http: Transport, name: str, held: Lease, wait: float) -> int | None:
    """Waits for the lock once. The lease then stays in the queue until it ends."""
    path = f"/v1/locks/{segment(name)}"
    wait_ms = round(wait * 1000)
    body = {"lease": held.id, "wait_ms": wait_ms}
    query = {"namespace": http.namespace, "keep_place": wait_ms > 0}
    return await http.json("POST", path, _fencing_token, body, query=query, wait=wait)


def _fencing_token(status: Any) -> int | None:
    return None if status == "gone" or "waits" in status else int(status["holds"]["token"])
