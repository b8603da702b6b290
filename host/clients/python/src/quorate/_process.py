"""Runs a handler in a child process, and relays its progress, output and outcome."""

import asyncio
import os
import signal
import socket
import threading
from collections.abc import Mapping
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import fields, replace
from functools import cache
from multiprocessing.connection import Connection, wait

from . import _background, _loops, _trace
from ._cancel_watch import CancelWatch
from ._client import AsyncClient
from ._execution import Outcome, Write, run_blocking
from ._failure import Failure
from ._fork_server import ForkServer, flush_streams, kill_group
from ._http_link import HttpLink
from ._job import Handler, Job
from ._workflow.engine import Engine
from ._workflow.journal import Journal
from ._workflow.run import Run

# Seconds between a child's questions whether its task is being cancelled. They cause no request.
_CANCEL_INTERVAL = 0.05


class InChild:
    """The worker's end of one job. A thread waits for the child's messages."""

    def __init__(self, server: ForkServer, job: Job, write: Write) -> None:
        self.ended: Future[Outcome] = _loops.promise()
        self._job, self._write = job, write
        self._pid: int | None = None
        self._lifeline, theirs = socket.socketpair()
        _loops.start_thread(lambda: self.ended.set_result(self._run(server, theirs)))

    def cancel(self) -> None:
        with suppress(OSError):
            self._lifeline.shutdown(socket.SHUT_WR)

    def _run(self, server: ForkServer, their_lifeline: socket.socket) -> Outcome:
        outcome: Outcome
        with self._lifeline:
            try:
                ours, theirs = socket.socketpair()
                ours.setblocking(True)
                with Connection(ours.detach()) as channel:
                    server.fork(theirs, their_lifeline)
                    outcome = self._relay(channel)
            except (EOFError, ConnectionError):
                return _crash(self._exit_code())
            except Exception as error:  # noqa: BLE001 - any error fails only the attempt
                outcome = Failure.of(error)
            finally:
                their_lifeline.close()
            self.cancel()
            self._exit_code()
            return outcome

    def _relay(self, channel: Connection) -> Outcome:
        job = self._job
        self._pid = channel.recv()
        facts = {one.name: getattr(job, one.name) for one in fields(job) if one.name[0] != "_"}
        channel.send((facts | {"_fairness_key": job.fairness_key}, job._run and job._run.settings))
        # A process that has left the child's group may keep the channel open after a crash.
        while channel in wait([channel, self._lifeline]) or channel.poll():
            match channel.recv():
                case "progress", (done_ppm, note) if job._report:
                    job._report(done_ppm, note)
                case "output", part:
                    if caught_up := self._write(part):
                        caught_up.result()
                case "flush", _ if job._run:
                    job._run.flush_reports()
                    channel.send(None)
                case "step", seconds if job._run:
                    job._run.gate.on_step(seconds)
                case "step-failed", (step, failure) if job._run:
                    job._run.gate.on_step_failed(step, failure)
                case "waiting", is_waiting if job._run:
                    job._run.gate.on_result_waiting(is_waiting)
                case "suspending", is_suspending if job._run:
                    job._run.gate.on_suspending(is_suspending)
                case "gate", _ if job._run:
                    channel.send(job._run.gate.is_closed())
                case "cancelling", _ if job._polls_as_cancelling:
                    channel.send(job._polls_as_cancelling(job.id))
                case "effects", effects if job._run:
                    job._run.effects = effects
                case "replayable", _ if job._run:
                    job._run.is_replayable = True
                case "begun", _ if job._run:
                    job._run.has_begun = True
                case "released", _ if job._run:
                    job._run.release()
                case "outcome", (bytes() | Failure() | None) as outcome:
                    return outcome
        raise EOFError

    def _exit_code(self) -> int | None:
        """Waits until the child is gone."""
        self._lifeline.setblocking(True)
        try:
            return int(self._lifeline.recv(16))
        except (OSError, ValueError):
            if self._pid:  # the server has died, and can no longer do this
                kill_group(self._pid)
            return None


def _crash(code: int | None) -> Failure:
    if code is None:
        how = "could not start, or its fork server was killed"
    elif code >= 0:
        how = f"exited with code {code}"
    else:
        names = {one.value: one.name for one in signal.Signals}
        how = f"was killed by {names.get(-code, f'signal {-code}')}"
    return Failure.of(ChildProcessError(f"the handler's process {how}"))


class _Parent:
    """The worker as any thread of the child sees it. This is also the child's `Gate`."""

    def __init__(self, channel: Connection) -> None:
        self._channel = channel
        self._sending = threading.Lock()
        self._asking = threading.Lock()

    def send(self, kind: str, content: object) -> None:
        with self._sending:
            self._channel.send((kind, content))

    def ask(self, kind: str) -> object:
        with self._asking:
            self.send(kind, None)
            return self._channel.recv()

    def on_step(self, seconds: float) -> None:
        self.send("step", seconds)

    def on_step_failed(self, step: str, failure: Failure) -> None:
        self.send("step-failed", (step, replace(failure, error=None)))

    def on_result_waiting(self, is_waiting: bool) -> None:
        self.send("waiting", is_waiting)

    def on_suspending(self, is_suspending: bool) -> None:
        self.send("suspending", is_suspending)

    def is_closed(self) -> bool:
        return bool(self.ask("gate"))


def run_child(
    handlers: Mapping[str, Handler], client: AsyncClient, connection: socket.socket
) -> None:
    """The child's end: reads one job, and runs its handler on the main thread."""
    connection.setblocking(True)
    channel = Connection(connection.detach())
    child = os.getpid()
    parent = _Parent(channel)
    send = parent.send

    def report(done_ppm: int, note: str) -> None:
        # A background thread could not send this while the handler holds the GIL.
        with suppress(OSError):
            send("progress", (done_ppm, note))

    @cache
    def engine() -> Engine:
        # The child uses its journal directly. Only a workflow pays for the connection.
        # The job shows that the cluster has accepted the worker since the fork.
        client._http.on_accepted()
        loop = _background.loop()
        link = HttpLink(client, loop)
        link.cancels = CancelWatch(loop, cancelling, _CANCEL_INTERVAL)
        return Engine(link, loop)

    async def cancelling(tasks: list[str]) -> list[str]:
        """The worker polls for all of its children together."""
        return tasks if await asyncio.to_thread(parent.ask, "cancelling") else []

    async def flush_reports() -> None:
        """The worker answers once the cluster has the progress and output."""
        await asyncio.to_thread(parent.ask, "flush")

    def release() -> None:
        """The worker answers by killing this process."""
        flush_streams()
        _trace.flush()
        send("released", None)

    with suppress(EOFError, ConnectionError):  # the worker has gone
        channel.send(child)
        facts, settings = channel.recv()
        if facts["token"] is not None:
            journal = Journal(
                facts["id"],
                facts["token"],
                engine,
                release,
                flush_reports,
                settings.entries,
                settings.deferrals,
            )
            run = Run(journal, settings, parent)
            facts |= {"_report": report, "_run": run}
        job = Job(**facts)
        handler = handlers[job.capability]
        outcome = run_blocking(handler, job, lambda part: send("output", part), _loops.run)
        flush_streams()
        _trace.flush()
        if os.getpid() == child:  # not a fork that has returned from the handler too
            if job._run and job._run.effects:
                send("effects", job._run.effects)
            if job._run and job._run.is_replayable:
                send("replayable", None)
            if job._run and job._run.has_begun:
                send("begun", None)
            send(
                "outcome", replace(outcome, error=None) if isinstance(outcome, Failure) else outcome
            )
