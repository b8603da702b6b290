"""An asyncio event loop that waits for WASI resources. The standard loop needs a socket pair."""

import asyncio
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any, TypeVarTuple

# An agent without HTTP lacks these bindings, and has no resources to wait for.
with suppress(ImportError):
    from wit_world.imports import runtime_monotonic_clock, runtime_poll

Args = TypeVarTuple("Args")


def poll(resources: list[Any], timeout: float | None) -> list[int]:
    """Waits for the first of some streams or responses, and returns the indexes of the ready ones."""
    # Dropping a resource traps while it has a pollable, so none outlives this call.
    with ExitStack() as stack:
        return ready_among([stack.enter_context(one.subscribe()) for one in resources], timeout)


def ready_among(pollables: list[Any], timeout: float | None) -> list[int]:
    """Like `poll`, for a caller that owns the pollables."""
    # Without the grant `clock`, time stands still at 0, and a timer would trap.
    if timeout is None or (timeout > 0 and time.time() == 0):
        return list(runtime_poll.poll(pollables))

    with runtime_monotonic_clock.subscribe_duration(nanoseconds(timeout)) as timer:
        return [index for index in runtime_poll.poll([*pollables, timer]) if index < len(pollables)]


def nanoseconds(seconds: float) -> int:
    return int(min(max(seconds, 0) * 1e9, 2**62))


async def block(resource: Any, timeout: float | None) -> None:
    """Waits for a resource without ever suspending, for synchronous callers."""
    if not poll([resource], timeout):
        raise TimeoutError("timed out")


async def suspend(resource: Any, timeout: float | None) -> None:
    """Waits for a resource while other tasks run."""
    loop = asyncio.get_running_loop()
    if not isinstance(loop, EventLoop):
        return await block(resource, timeout)

    watch = loop.watch(resource)
    timer = None if timeout is None else loop.call_later(timeout, watch.end, False)
    try:
        is_ready = await watch.outcome
    finally:
        watch.end(False)
        if timer:
            timer.cancel()
    if not is_ready:
        raise TimeoutError("timed out")


def drop(resource: Any) -> None:
    """Drops a resource, and wakes the tasks that wait for it."""
    for watch in list(vars(resource).get("watches", ())):
        watch.end(True)
    if resource.finalizer.alive:
        resource.__exit__(None, None, None)


class Watch:
    """A task's wait for a resource. It keeps its pollable, so a poll costs the guest little."""

    def __init__(self, loop: "EventLoop", resource: Any) -> None:
        # Whether the resource has become ready.
        self.outcome: asyncio.Future[bool] = loop.create_future()
        self.pollable = resource.subscribe()
        self._owners: list[set[Watch]] = [loop.watches, vars(resource).setdefault("watches", set())]
        for owner in self._owners:
            owner.add(self)

    def end(self, is_ready: bool) -> None:
        if not self._owners:
            return
        while self._owners:
            self._owners.pop().remove(self)
        self.pollable.__exit__(None, None, None)

        if not (self.outcome.done() or self.outcome.get_loop().is_closed()):
            self.outcome.set_result(is_ready)


class EventLoop(asyncio.BaseEventLoop):
    def __init__(self) -> None:
        super().__init__()
        self._selector = self
        self.watches: set[Watch] = set()

    def watch(self, resource: Any) -> Watch:
        return Watch(self, resource)

    def select(self, timeout: float | None) -> list[Watch]:
        if watches := list(self.watches):
            ready = ready_among([watch.pollable for watch in watches], timeout)
            return [watches[index] for index in ready]

        if timeout is None:
            raise RuntimeError("deadlock: every task is waiting, with no timer or request pending")
        if timeout > 0:
            time.sleep(timeout)
        return []

    def _process_events(self, ready: list[Watch]) -> None:
        for watch in ready:
            watch.end(True)

    def _write_to_self(self) -> None:
        """No other thread exists that could need to wake the loop."""

    def run_in_executor(self, executor: Any, func: Callable[[*Args], Any], *args: *Args) -> Any:
        async def call() -> Any:
            return func(*args)

        return self.create_task(call())


def adapt_asyncio(library: Any) -> None:
    library.events._get_event_loop_policy()._loop_factory = EventLoop


def adapt_async_support(_library: Any) -> None:
    # componentize-py marks its own loop as running. Only WASI 0.3 exports would run it.
    asyncio._set_running_loop(None)
    asyncio.set_event_loop(EventLoop())
