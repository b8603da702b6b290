"""Passes work between the worker's two event loops, with one wake-up per iteration of a loop.

Each wake-up is a system call that gives the GIL to the other thread. One for every step would
switch threads constantly, and keep concurrent steps from sharing requests.
"""

import asyncio
import contextvars
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import TypeVar

from . import _loops

T = TypeVar("T")
Loop = asyncio.AbstractEventLoop


@dataclass
class _Route:
    sender: Loop
    receiver: Loop
    is_waking: bool = False

    def send(self, callback: Callable[[], object]) -> None:
        self.receiver.call_soon(callback)
        if not self.is_waking:
            self.is_waking = True
            self.sender.call_soon(self._wake, context=contextvars.Context())

    def _wake(self) -> None:
        self.is_waking = False
        _loops.post(self.receiver, lambda: None)


_routes: dict[tuple[Loop | None, Loop], _Route] = {}


@contextmanager
def between(network_loop: Loop, handler_loop: Loop) -> Iterator[None]:
    """`network_loop` needs a frequent timer, because a handler may block before the wake-up."""
    pairs = (network_loop, handler_loop), (handler_loop, network_loop)
    for sender, receiver in pairs:
        # In this class, `call_soon` only appends to a deque, which any thread may do.
        if type(receiver) is asyncio.SelectorEventLoop:
            _routes[sender, receiver] = _Route(sender, receiver)
    try:
        yield
    finally:
        for pair in pairs:
            _routes.pop(pair, None)


def call_soon(loop: Loop, callback: Callable[[], object]) -> None:
    """Like `loop.call_soon_threadsafe`, and in order with it."""
    route = _routes.get((asyncio._get_running_loop(), loop))
    # In debug mode, `call_soon` refuses other threads.
    if route and not loop.get_debug():
        route.send(callback)
    else:
        loop.call_soon_threadsafe(callback)


def post(loop: Loop, callback: Callable[[], object]) -> None:
    """Like `call_soon`, unless the loop has closed."""
    with suppress(RuntimeError):
        call_soon(loop, callback)


async def result(promise: Future[T]) -> T:
    """Waits for a `_loops.promise`."""
    loop = asyncio.get_running_loop()
    waiter: asyncio.Future[None] = loop.create_future()

    def resume() -> None:
        if not waiter.done():
            waiter.set_result(None)

    promise.add_done_callback(lambda _: post(loop, resume))
    await waiter
    return promise.result()
