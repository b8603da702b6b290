"""Runs a handler in a child process, which exchanges the core's own messages through the worker."""

import json
import os
import queue
import signal
import socket
import threading
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from multiprocessing.connection import Connection, wait
from typing import Any

from . import _failure, _loops, _trace
from ._execution import Execution, Served
from ._fork_server import ForkServer, flush_streams, kill_group
from ._layer import Layer, to_command
from ._link import Json, Platform
from ._workflow import dual

# Seconds in which the child of a task that has suspended may write its buffers and spans.
_FLUSH_WAIT = 3.0
_WITH_DATA = ("outcomes", "interrupted", "value")
# After any other news, a handler says again that it is quiet.
_LEAVE_QUIET = ("try", "abort_try", "cancel_try")


class InChild:
    """The worker's end of one job. One thread reads the child's commands, and another sends its news."""

    def __init__(self, server: ForkServer, layer: Layer, start: Json) -> None:
        self._server = server
        self._layer = layer
        self._number: int = start["job"]
        self._pid: int | None = None
        self._lifeline: socket.socket | None = None
        # The core answers only what the child has asked for, which bounds this. `None` ends it.
        self._news: queue.SimpleQueue[tuple[str, bytes] | None] = queue.SimpleQueue()
        self._is_over = threading.Event()

        # The batches that the child has got and has seen, and the number of its latest answer.
        self._sent = 0
        self._seen = 0
        self._latest_answer = 0
        self._tries: set[int] = set()
        self._has_returned = False

    def begin(self, start: Json, input: bytes) -> None:
        self._forward(start | {"input": [0, len(input)]}, input)
        try:
            lifeline, theirs = socket.socketpair()
            self._lifeline = lifeline
            _loops.start_thread(lambda: self._run(lifeline, theirs))
        except (OSError, RuntimeError) as error:  # the system has no further file or thread
            self._end(error)

    def on_news(self, news: Json, data: bytes) -> None:
        kind = news["type"]
        if kind == "try":
            self._tries.add(news["step"])
        elif kind == "abort_try":
            self._tries.discard(news["step"])

        self._forward(news, data if kind in _WITH_DATA else b"")
        if kind == "stop":
            self._has_returned = True
            self._news.put(None)
            if news.get("is_cancelled"):
                self._kill()

    def _forward(self, news: Json, data: bytes) -> None:
        self._sent += 1
        if news["type"] not in _LEAVE_QUIET:
            self._latest_answer = self._sent
        self._news.put((json.dumps([news]), data))

    def _kill(self) -> None:
        assert self._lifeline
        with suppress(OSError):
            self._lifeline.shutdown(socket.SHUT_WR)

    def _run(self, lifeline: socket.socket, their_lifeline: socket.socket) -> None:
        error: BaseException | None = None
        with lifeline:
            try:
                with their_lifeline:
                    self._serve(lifeline, their_lifeline)
            except (EOFError, ConnectionError):
                error = _crash(self._exit_code(lifeline))
            except Exception as other:  # noqa: BLE001 - any error fails only the attempt
                error = other

            self._is_over.set()
            self._news.put(None)
            self._kill()
            self._exit_code(lifeline)
        self._end(error)

    def _serve(self, lifeline: socket.socket, their_lifeline: socket.socket) -> None:
        ours, theirs = socket.socketpair()
        ours.setblocking(True)
        with Connection(ours.detach()) as channel:
            self._server.fork(theirs, their_lifeline)
            self._pid = channel.recv()
            writer = Connection(os.dup(channel.fileno()))
            _loops.start_thread(lambda: self._write_news(writer))

            # A process that has left the child's group may keep the channel open after a crash.
            while channel in wait([channel, lifeline]) or channel.poll():
                if self._relay(*channel.recv()):
                    return
        raise EOFError

    def _write_news(self, channel: Connection) -> None:
        with channel, suppress(OSError):
            while batch := self._news.get():
                channel.send(batch)

        if not self._is_over.wait(_FLUSH_WAIT):
            self._kill()

    def _relay(self, messages: str, data: bytes) -> bool:
        """Returns whether the job has ended. Its slot is free only once the child is gone."""
        commands = [command for _job, command in json.loads(messages)]

        with self._layer.lock:
            # The worker's own `seen` has to come first, and no news may come in between.
            self._layer.send_buffered()
            relayed = [[self._number, one] for one in commands if self._is_for_core(one)]
            self._layer.link.send(to_command(relayed), data)
            self._layer.flush()
        return "end" in commands

    def _is_for_core(self, command: Any) -> bool:
        match command:
            case "seen":
                self._seen += 1
                return False
            case "quiet":
                return self._seen >= self._latest_answer
            case {"end_try": {"step": step}}:
                self._tries.discard(step)
            case {"return": _}:
                self._has_returned = True
        return bool(command != "end")

    def _end(self, error: BaseException | None) -> None:
        layer = self._layer
        with layer.lock:
            if error:
                failure = {"failure": _failure.of_crash(error)}
                for step in self._tries:
                    ending = {"end_try": {"step": step, "outcome": failure}}
                    layer.add(self._number, to_command(ending))
                if not self._has_returned:
                    layer.add(self._number, to_command({"return": failure}))

            layer.end(self._number)
            layer.flush()

    def _exit_code(self, lifeline: socket.socket) -> int | None:
        """Waits until the child is gone."""
        lifeline.setblocking(True)
        try:
            return int(lifeline.recv(16))
        except (OSError, ValueError):
            # The server has died, and can no longer do this.
            if self._pid:
                kill_group(self._pid)
            return None
        finally:
            self._pid = None


def _crash(code: int | None) -> ChildProcessError:
    if code is None:
        how = "could not start, or its fork server was killed"
    elif code >= 0:
        how = f"exited with code {code}"
    else:
        names = {one.value: one.name for one in signal.Signals}
        how = f"was killed by {names.get(-code, f'signal {-code}')}"
    return ChildProcessError(f"the handler's process {how}")


class _Child:
    """The child's `Link`, and its only `Receiver`. It has no loop for handlers, so each command leaves at once."""

    def __init__(self, served: Mapping[str, Served], channel: Connection) -> None:
        self._served = served
        self._channel = channel
        self._pid = os.getpid()
        self._worker_gone = _loops.promise()
        self._news: deque[tuple[str, bytes]] = deque()
        self._layer = Layer(self, Platform(), None, lambda _layer, _start: self)

    def run(self) -> None:
        """Runs the job's handler on the main thread."""
        self._channel.send(self._pid)
        self._news.append(self._channel.recv())
        self._layer.flush()

        _loops.start_thread(self._read_news)
        if self._served[self._job.capability].is_async:
            _loops.run(self._run_async())
        else:
            self._execution.run_blocking(self._job)
            dual.perform(self._linger())

    async def _run_async(self) -> None:
        await self._execution.run_async(self._job)
        await self._linger()

    async def _linger(self) -> None:
        """The steps that still run are recorded, and then the worker kills this process."""
        if os.getpid() == self._pid:
            await dual.result(self._worker_gone)

    def send(self, messages: str, data: bytes) -> None:
        if os.getpid() != self._pid:  # a fork that has returned from the handler too
            return

        if not self._layer.jobs:
            flush_streams()
            _trace.flush()
        with suppress(OSError):  # the worker has gone
            self._channel.send((messages, data))

    def receive(self) -> tuple[str, bytes] | None:
        return self._news.popleft() if self._news else None

    def begin(self, start: Json, input: bytes) -> None:
        self._number = start["job"]
        self._execution = Execution(self._served, self._layer, start)
        self._job = self._execution.job_of(start, input)

    def on_news(self, news: Json, data: bytes) -> None:
        if news["type"] == "stop":
            self._layer.end(self._number)
        else:
            self._execution.on_news(news, data)

    def _read_news(self) -> None:
        with suppress(EOFError, OSError):
            while True:
                self._news.append(self._channel.recv())
                self._layer.flush()
        self._worker_gone.set_result(None)


def run_child(served: Mapping[str, Served], connection: socket.socket) -> None:
    connection.setblocking(True)
    with suppress(EOFError, ConnectionError):  # the worker has gone
        _Child(served, Connection(connection.detach())).run()
