"""Runs programs on a worker, while it ends their attempts, signals them and cancels them."""

import asyncio
import json
import time
import uuid
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager
from dataclasses import asdict
from typing import Generic, TypeVar

from .checks import Event, Run, is_paused
from .hosted import Deployment, Source
from .hosted_log import HostedLog
from .moved_cancels import forget_first_interruption
from .processes import WorkerProcess
from .trials import Trial
from .turns import Write
from .wire import Json, proxy, serving
from .wire import Node as Server

RUNS_AT_ONCE = 16
# While the node is slower than this, only a few runs begin. An overloaded node makes workers repeat
# their writes, and lets the grace periods of Stops run out.
LATENCY_MAX_SECONDS = 0.15
RUNS_AT_ONCE_MIN = 2
POLL_SECONDS = 0.1
# A task that logs nothing is read less and less often, down to once in this many polls.
POLLS_SKIPPED_MAX = 4

T = TypeVar("T", bound=Trial)
# A command line that starts an interpreter, or the source of one for the sandbox.
Interpreter = list[str] | Source
Worker = WorkerProcess | Deployment


class Driver(Generic[T]):
    """Has a namespace of its own, and a proxy through which its workers reach the node."""

    def __init__(self, server: Server, timeout: float, log: int) -> None:
        self._server = server
        self._timeout = timeout
        self._log = log
        self._namespace = f"replay-{uuid.uuid4().hex[:8]}"
        self._settings = {
            "QUORATE_TOKEN": server.token,
            "QUORATE_NAMESPACE": self._namespace,
        }
        self._workers: list[Worker] = []
        self._trials: dict[str, T] = {}
        # A worker may log a task before the answer to its submission has come.
        self._events: dict[str, dict[int, list[Event]]] = defaultdict(lambda: defaultdict(list))
        # The attempt of each task and token.
        self._leases: dict[tuple[str, int], int] = {}
        # Present while the interpreter is hosted.
        self._hosted_log: HostedLog[T] | None = None
        # A failure of any task in this group ends the run.
        self._tasks = asyncio.TaskGroup()

    async def suspend(self, interpreter: Interpreter, trials: list[T]) -> None:
        """Runs each program to one of its waits for a signal. Sets `inherited` if it stays there."""
        async with self._serving(interpreter):
            await self._start_worker(interpreter, {})
            await self._each(trials, self._suspend_one)

        for trial in trials:
            if (await self._task(trial)).get("waiting"):
                trial.inherited = await self._journal(trial)

    async def finish(self, interpreter: Interpreter, trials: list[T]) -> None:
        """Runs each program until it ends or pauses, and sets its `run`."""
        async with self._serving(interpreter):
            await self._start_worker(interpreter, {})
            await self._each(trials, self._finish_one)

    async def _each(self, trials: Sequence[T], drive: Callable[[T], Awaitable[None]]) -> None:
        waiting = list(reversed(trials))

        async def take_turns(slot: int) -> None:
            await asyncio.sleep(slot * self._server.latency)
            while waiting:
                if slot < RUNS_AT_ONCE_MIN or self._server.latency < LATENCY_MAX_SECONDS:
                    await drive(waiting.pop())
                else:
                    await asyncio.sleep(slot * POLL_SECONDS)

        await asyncio.gather(*map(take_turns, range(min(RUNS_AT_ONCE, len(waiting)))))

    @asynccontextmanager
    async def _serving(self, interpreter: Interpreter) -> AsyncIterator[None]:
        self._tasks = asyncio.TaskGroup()
        with ExitStack() as stack:
            self._hosted_log = None
            if isinstance(interpreter, Source):
                port = stack.enter_context(interpreter.sandbox.port())
                log = HostedLog(self._server, self._trial, self._on_event, self._on_commit)
                self._hosted_log = log
                variable, server = "REPLAY_URL", serving(log.serve, port)
            else:
                variable, server = (
                    "QUORATE_URL",
                    proxy(self._server, self._on_lease, self._on_write),
                )

            async with server as url, self._tasks:
                self._settings.pop("REPLAY_URL", None)
                self._settings[variable] = url
                try:
                    yield
                finally:
                    await asyncio.gather(*(worker.kill() for worker in self._workers))

        # The cluster would otherwise go on offering tasks to the dead worker.
        for agent in [] if self._hosted_log else await self._agents():
            path = f"/v1/agents/{agent['id']}?incarnation={agent['incarnation']}"
            await self._server.send("DELETE", path)

    async def _start_worker(self, interpreter: Interpreter, settings: dict[str, str]) -> Worker:
        settings = self._settings | settings
        worker: Worker
        if isinstance(interpreter, Source):
            worker = await Deployment.start(interpreter, settings, self._log)
        else:
            worker = await WorkerProcess.start(interpreter, settings, self._log, self._on_event)
            self._tasks.create_task(worker.watch())
        self._workers.append(worker)
        return worker

    async def _agents(self) -> list[Json]:
        page = await self._server.send("GET", f"/v1/agents?namespace={self._namespace}")
        return [one for one in page["agents"] if one["spec"]["namespace"] == self._namespace]

    async def _suspend_one(self, trial: T) -> None:
        await self._submit(trial)
        async for task in self._follow(trial):
            if is_paused(task):
                return
            if not task.get("waiting"):
                continue

            # A sleep or a child would wake the run before the other worker takes over.
            journal = await self._journal(trial)
            pending = {entry["kind"] for entry in journal.values() if "settled" not in entry}
            if pending & {"sleep", "child"} or await self._task(trial) != task:
                continue

            if trial.rng.random() < 0.7:
                return
            await self._signal_any(trial)

    async def _finish_one(self, trial: T) -> None:
        if not trial.id:
            await self._submit(trial)
        async for task in self._follow(trial):
            if is_paused(task):
                if not (trial.inherited and "went on after its cancel" in task["error"]):
                    break
                # The compensation has waited for more than a minute, until this worker took over.
                await self._server.send("POST", f"/v1/tasks/{trial.id}/retry")
            elif task.get("waiting"):
                await self._signal_any(trial)

        task = await self._task(trial)
        journal = await self._journal(trial)
        forget_first_interruption(trial, journal)
        if trial.is_portable:
            trial.sort_interruptions()

        inherited = frozenset(trial.inherited or ())
        trial.run = Run(task, journal, trial.attempts, trial.forced, inherited)

    async def _follow(self, trial: T) -> AsyncIterator[Json]:
        """Yields the task again and again, until it has ended or its time is up."""
        deadline = time.monotonic() + self._timeout
        silent_polls = 0
        while time.monotonic() < deadline:
            # Reading a task costs the node more than a step does, so a busy one is left alone.
            activity = trial.activity
            await asyncio.sleep(POLL_SECONDS * min(silent_polls + 1, POLLS_SKIPPED_MAX))
            silent_polls = silent_polls + 1 if trial.activity == activity else 0
            if not silent_polls:
                continue

            task = await self._task(trial)
            if self._hosted_log:
                await self._hosted_log.read_journal(trial)
            if task.get("finished"):
                return
            yield task

    async def _trial(self, id: str) -> T:
        while id not in self._trials:  # the worker has overtaken `_submit`
            await asyncio.sleep(0.01)
        return self._trials[id]

    async def _task(self, trial: T) -> Json:
        task: Json = await self._server.send("GET", f"/v1/tasks/{trial.id}")
        return task

    async def _journal(self, trial: T) -> dict[str, Json]:
        page = await self._server.send("GET", f"/v1/tasks/{trial.id}/journal")
        return {entry["name"]: entry for entry in page["entries"]}

    def _submission(self, trial: T) -> Json:
        return {
            "namespace": self._namespace,
            "capabilities": ["program"],
            "input": json.dumps(asdict(trial.program)),
            "retry": {"backoff_ms": 1},
            "timeouts": {"heartbeat_ms": 120_000},
            "idempotency_key": str(trial.seed),
        }

    async def _submit(self, trial: T) -> None:
        submitted = await self._server.send("POST", "/v1/tasks", self._submission(trial))
        trial.id = str(submitted["id"])
        trial.attempts = self._events[trial.id]
        self._trials[trial.id] = trial

        if trial.rng.random() < 0.3:
            await self._signal(trial, f"g{trial.rng.randrange(3)}")

    async def _signal(self, trial: T, name: str) -> None:
        await self._server.send("PUT", f"/v1/tasks/{trial.id}/signals/{name}", {"value": name})

    async def _signal_any(self, trial: T) -> None:
        if trial.unsent:
            await self._signal(trial, trial.unsent.pop(trial.rng.randrange(len(trial.unsent))))

    async def _cancel(self, trial: T) -> None:
        await self._server.send("POST", f"/v1/tasks/{trial.id}/cancel")

    def _on_event(self, id: str, attempt: int, event: Event) -> None:
        self._events[id][attempt].append(event)

    def _on_lease(self, lease: Json) -> None:
        self._leases[lease["task"], lease["token"]] = lease["attempt"]

    async def _on_write(self, write: Json, written: Json) -> None:
        trial = await self._trial(write["task"])
        attempt = self._leases[trial.id, write["token"]]

        # A worker repeats a write whose answer is slow.
        if write in trial.requests:
            return
        trial.requests.append(write)

        token = None if written["suspended"] else write["token"]
        await self._on_commit(trial, Write(attempt, write["entries"]), token)

    async def _on_commit(self, trial: T, write: Write, token: int | None) -> None:
        """`token` is that of the attempt's lease, unless the task has suspended."""
        # A replay writes its latest save again, so ending every such attempt would end them all.
        known = {entry["name"] for _, entries in trial.writes for entry in entries}
        names = {entry["name"] for entry in write.entries} - known
        has_progressed = any(not name.startswith("$running/") for name in names)

        trial.writes.append(write)
        is_cancel_due = len(trial.writes) == trial.cancel_after
        trial.unsent += [entry["name"] for entry in write.entries if entry.get("signal")]

        is_parked = await self._parks(trial)
        is_crash = has_progressed and trial.rng.random() < trial.crash_chance
        if (is_parked or is_crash) and token is not None:
            trial.forced.add(write.attempt)
            body = {"token": token, "delay_ms": 1, "reason": "a forced replay"}
            await self._server.send("POST", f"/v1/tasks/{trial.id}/defer", body)

        if is_cancel_due:
            await self._cancel(trial)
        while trial.unsent and trial.rng.random() < (trial.wake_chance if token is None else 0.2):
            await self._signal_any(trial)

    async def _parks(self, trial: T) -> bool:
        """Runs before the worker has the answer to a write. Returns whether to end the attempt."""
        return False
