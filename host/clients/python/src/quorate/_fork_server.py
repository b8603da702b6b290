"""A single-threaded helper process that forks, kills and reaps the handlers' child processes.

A fork of the running worker could inherit a lock that another thread holds, and would inherit the
worker's connections. The server runs no handler, so it can always kill the children when the worker
dies, even by SIGKILL.

For each child, the worker passes two sockets. The child gets the *channel*. The server keeps the
*lifeline*: it kills the child when the worker shuts that down, and writes the exit code to it.
"""

import ctypes
import gc
import os
import selectors
import signal
import socket
import sys
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn, Self

from . import _signals

# Seconds between checks for the worker's death, in case a fork of it keeps its socket open.
_PARENT_CHECK = 0.5
_PR_SET_PDEATHSIG = 1

Main = Callable[[socket.socket], None]


class ForkServer:
    """The worker's end. Each child runs `main` with its channel."""

    def __init__(self, main: Main) -> None:
        self._main = main
        self._lock = threading.Lock()
        self._closed = False
        self._start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        with self._lock:
            self._closed = True
            self._stop()

    def fork(self, channel: socket.socket, lifeline: socket.socket) -> None:
        """Starts a child, and closes this process's copies of the two sockets."""
        with self._lock, channel, lifeline:
            if self._closed:
                raise RuntimeError("the worker has stopped")
            sockets = [channel.fileno(), lifeline.fileno()]
            try:
                socket.send_fds(self._control, [b"f"], sockets)
            except ConnectionError:  # the server was killed
                self._stop()
                self._start(channel, lifeline)
                socket.send_fds(self._control, [b"f"], sockets)

    def _start(self, *inherited: socket.socket) -> None:
        self._control, theirs = socket.socketpair()
        worker = os.getpid()

        def serve() -> None:
            for one in (self._control, *inherited):
                one.close()
            _Server(theirs, self._main).run(worker)

        flush_streams()
        with theirs:
            self._pid = os.fork() or _exit_after(serve)

    def _stop(self) -> None:
        with self._control, suppress(OSError):
            self._control.shutdown(socket.SHUT_RDWR)
        with suppress(ChildProcessError):
            os.waitpid(self._pid, 0)


class _Server:
    def __init__(self, control: socket.socket, main: Main) -> None:
        self._control, self._main = control, main
        self._lifelines: dict[int, socket.socket] = {}
        self._selector = selectors.DefaultSelector()
        self._woken, self._wake = socket.socketpair()

    def run(self, worker: int) -> None:
        # A signal to the worker's process group, such as Ctrl-C, is for the worker alone.
        os.setsid()
        _signals.disregard()
        # The worker's garbage must not be finalized here, where it shares the worker's files.
        gc.freeze()
        self._wake.setblocking(False)
        signal.set_wakeup_fd(self._wake.fileno())
        signal.signal(signal.SIGCHLD, lambda *_: None)
        for one in (self._control, self._woken):
            self._selector.register(one, selectors.EVENT_READ)
        try:
            while os.getppid() == worker and self._step():
                self._reap()
        finally:
            for pid in self._lifelines:
                kill_group(pid)
            for pid in self._lifelines:
                os.waitpid(pid, 0)
            self._close()

    def _close(self) -> None:
        signal.set_wakeup_fd(-1)
        self._selector.close()
        for one in (self._control, self._woken, self._wake, *self._lifelines.values()):
            one.close()

    def _step(self) -> bool:
        """Returns whether the worker is still there."""
        for key, _ in self._selector.select(_PARENT_CHECK):
            if key.fileobj is self._woken:
                self._woken.recv(4096)
            elif key.fileobj is self._control:
                request, sockets, _, _ = socket.recv_fds(self._control, 1, 2)
                if not request:
                    return False
                self._fork(*(socket.socket(fileno=one) for one in sockets))
            else:
                self._selector.unregister(key.fileobj)
                kill_group(key.data)
        return True

    def _fork(self, channel: socket.socket, lifeline: socket.socket) -> None:
        server = os.getpid()

        def child() -> None:
            os.setpgid(0, 0)
            _die_with(server)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            _signals.disregard()
            self._close()
            lifeline.close()
            channel.set_inheritable(False)
            self._main(channel)

        with channel:
            try:
                pid = os.fork() or _exit_after(child)
            except OSError:  # only this attempt fails
                traceback.print_exc()
                lifeline.close()
                return
        with suppress(OSError):  # whichever process runs first creates the group
            os.setpgid(pid, pid)
        self._lifelines[pid] = lifeline
        self._selector.register(lifeline, selectors.EVENT_READ, pid)

    def _reap(self) -> None:
        while self._lifelines:
            pid, status = os.waitpid(-1, os.WNOHANG)
            if not pid:
                return
            kill_group(pid)
            with self._lifelines.pop(pid) as lifeline:
                with suppress(KeyError):
                    self._selector.unregister(lifeline)
                with suppress(OSError):
                    lifeline.sendall(str(os.waitstatus_to_exitcode(status)).encode())


def kill_group(pid: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(pid, signal.SIGKILL)


def _die_with(parent: int) -> None:
    """Has Linux kill this process if the server is killed."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
    if os.getppid() != parent:
        os._exit(1)


def _exit_after(main: Callable[[], None]) -> NoReturn:
    """Keeps a forked process from returning into the worker's code or its `atexit` hooks."""
    code = 1
    try:
        main()
        code = 0
    except Exception:  # noqa: BLE001 - this is the top of the process
        traceback.print_exc()
    finally:
        os._exit(code)


def flush_streams() -> None:
    for stream in (sys.stdout, sys.stderr):
        with suppress(AttributeError, OSError, ValueError):
            stream.flush()
