"""The worker's signal handlers, which a forked child must not inherit.

With asyncio's handlers, a child survives `Process.terminate` and passes the signal to its parent.
"""

import asyncio
import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

_SIGNALS = (signal.SIGTERM, signal.SIGINT)

_handled: set[signal.Signals] = set()
_forking = threading.local()


@contextmanager
def handled_by(callback: Callable[[], None]) -> Iterator[None]:
    """Calls `callback` on the running event loop for each SIGTERM and SIGINT."""
    loop = asyncio.get_running_loop()
    previous = {one: signal.getsignal(one) for one in _SIGNALS}
    for one in _SIGNALS:
        loop.add_signal_handler(one, callback)
    _handled.update(_SIGNALS)
    try:
        yield
    finally:
        _handled.clear()
        for one, handler in previous.items():
            loop.remove_signal_handler(one)
            signal.signal(one, handler or signal.SIG_DFL)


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
