"""The worker's signal handlers, which a forked child must not inherit.

With asyncio's handlers, a child survives `Process.terminate` and passes the signal to its parent.
"""

import asyncio
import os
import signal
import sys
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
_takeover: "_Takeover | None" = None


@asynccontextmanager
async def handled_by(callback: Callable[[], None]) -> AsyncIterator[None]:
    """Calls `callback` on the running event loop for each SIGTERM and SIGINT, except a repeat.

    The program's own handler gets the first signal when the block ends. Any earlier, it could cut
    the drain short: such a handler tends to exit, cancel the worker's task, or call `stop` again.
    """
    global _takeover
    takeover = _takeover = _takeover or _Takeover(asyncio.get_running_loop())
    takeover.callbacks.append(callback)

    try:
        yield
        await takeover.linger()
    finally:
        takeover.callbacks.remove(callback)
        if not takeover.callbacks:
            _takeover = None
            takeover.end()


class _Takeover:
    """Replaces the program's handlers for as long as any worker on the main thread serves."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.callbacks: list[Callable[[], None]] = []
        self._first_seen: dict[signal.Signals, float] = {}
        self._replaced = {one: _Replaced(loop, one, self._receive) for one in _SIGNALS}
        _handled.update(_SIGNALS)

    def _receive(self, number: signal.Signals) -> None:
        now = time.monotonic()
        if number not in self._first_seen or now - self._first_seen[number] >= _SAME_SIGNAL:
            for callback in self.callbacks:
                callback()
        self._first_seen.setdefault(number, now)

    async def linger(self) -> None:
        if self._first_seen:
            await asyncio.sleep(max(self._first_seen.values()) + _LINGER - time.monotonic())

    def end(self) -> None:
        _handled.clear()
        for replaced in self._replaced.values():
            replaced.restore()

        # Only the first, because servers take a second signal as an order to skip their cleanup.
        if first := next(iter(self._first_seen), None):
            self._replaced[first].forward()


class _Replaced:
    """The program's handler of one signal, while `receive` takes its place."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        number: signal.Signals,
        receive: Callable[[signal.Signals], None],
    ) -> None:
        self._loop = loop
        self._number = number
        self._handler = signal.getsignal(number)
        # asyncio has no public way to read what `add_signal_handler` has set.
        self._loop_handle = getattr(loop, "_signal_handlers", {}).get(number)
        # uvloop has no way at all. Its handler stays, and gets each signal from the wakeup fd.
        self._stays = getattr(self._handler, "__self__", None) is loop
        # The loops of Windows handle no signals.
        self._uses_loop = not self._stays and sys.platform != "win32"

        if not self._uses_loop:
            signal.signal(number, lambda *_: loop.call_soon_threadsafe(receive, number))
        else:
            loop.add_signal_handler(number, receive, number)

    def restore(self) -> None:
        if handle := self._loop_handle:
            self._loop.add_signal_handler(self._number, handle._callback, *handle._args)
        elif self._uses_loop:
            self._loop.remove_signal_handler(self._number)
        signal.signal(self._number, self._handler or signal.SIG_DFL)

    def forward(self) -> None:
        if callable(self._handler) and not (self._stays or _is_default(self._handler)):
            signal.raise_signal(self._number)


def _is_default(handler: object) -> bool:
    """Recognizes the SIGINT handlers of Python and `asyncio.run`, which would abort the program."""
    owner = getattr(getattr(handler, "func", None), "__self__", None)
    return handler is signal.default_int_handler or isinstance(owner, asyncio.Runner)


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
    global _takeover
    _takeover = None

    if _handled:
        _handled.clear()
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.default_int_handler)
    _unblock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_reset_in_child)
