"""The worker's signal handlers, which a forked child must not inherit.

With asyncio's handlers, a child survives `Process.terminate` and passes the signal to its parent.
"""

import asyncio
import os
import signal
import threading
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

_SIGNALS = (signal.SIGTERM, signal.SIGINT)
# A launcher forwards the Ctrl-C that the terminal has sent to the whole process group already.
_SAME_SIGNAL = 1.0
# An idle worker keeps its handlers for this long, so that such a repeat cannot kill the process.
_LINGER = 0.25

_handled: set[signal.Signals] = set()
_forking = threading.local()


@asynccontextmanager
async def handled_by(callback: Callable[[], None]) -> AsyncIterator[None]:
    """Calls `callback` on the running event loop for each SIGTERM and SIGINT, except a repeat."""
    loop = asyncio.get_running_loop()
    first: dict[signal.Signals, float] = {}

    def received(number: signal.Signals) -> None:
        now = time.monotonic()
        if number not in first or now - first[number] >= _SAME_SIGNAL:
            callback()
        first.setdefault(number, now)

    previous = {one: signal.getsignal(one) for one in _SIGNALS}
    for one in _SIGNALS:
        loop.add_signal_handler(one, received, one)
    _handled.update(_SIGNALS)
    try:
        yield
        if first:
            await asyncio.sleep(max(first.values()) + _LINGER - time.monotonic())
    finally:
        _handled.clear()
        for one, handler in previous.items():
            loop.remove_signal_handler(one)
            signal.signal(one, handler or signal.SIG_DFL)


def disregard() -> None:
    """Lets a helper process outlast a signal to all processes of a service, so the worker drains.

    Unlike `SIG_IGN`, this is not passed on to the processes that the helper starts.
    """
    for one in _SIGNALS:
        signal.signal(one, lambda *_: None)
    _handled.update(_SIGNALS)


def _block() -> None:
    """Holds back a signal that reaches the child before its handlers are reset."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, tuple(_handled))


def _unblock() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _reset_in_child() -> None:
    if _handled:
        _handled.clear()
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.default_int_handler)
    _unblock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_reset_in_child)
