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
        pollables = [stack.enter_context(resource.subscribe()) for resource in resources]
        # Without the grant `clock`, time stands still at 0, and a timer would trap.
        if timeout is not None and (timeout == 0 or time.time() > 0):
            timer = runtime_monotonic_clock.subscribe_duration(nanoseconds(timeout))
            pollables.append(stack.enter_context(timer))
        return [index for index in runtime_poll.poll(pollables) if index < len(resources)]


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

    ready = loop.create_future()
    loop.waiters[ready] = resource
    try:
        await asyncio.wait([ready], timeout=timeout)
    finally:
        del loop.waiters[ready]
    if not ready.done():
        raise TimeoutError("timed out")


class EventLoop(asyncio.BaseEventLoop):
    def __init__(self) -> None:
        super().__init__()
        self._selector = self
        self.waiters: dict[asyncio.Future[None], Any] = {}

    def select(self, timeout: float | None) -> list[asyncio.Future[None]]:
        waiting = [future for future in self.waiters if not future.done()]
        if dropped := [future for future in waiting if self.waiters[future].handle is None]:
            return dropped
        if waiting:
            ready = poll([self.waiters[future] for future in waiting], timeout)
            return [waiting[index] for index in ready]

        if timeout is None:
            raise RuntimeError("deadlock: every task is waiting, with no timer or request pending")
        if timeout > 0:
            time.sleep(timeout)
        return []

    def _process_events(self, ready: list[asyncio.Future[None]]) -> None:
        for future in ready:
            future.set_result(None)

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
