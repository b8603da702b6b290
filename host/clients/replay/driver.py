"""Runs programs on a worker, while it ends their attempts, signals them and cancels them."""

import asyncio
import json
import os
import random
import time
import uuid
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass, field
from typing import Any

from .checks import Event, Run
from .programs import Generator, Node
from .wire import Json, proxy
from .wire import Node as Server

RUNS_AT_ONCE = 24
HOUR_MS = 3_600_000
POLL_SECONDS = 0.15


@dataclass
class Trial:
    """One program, and what is done to it. Everything but the timing follows from the seed."""

    seed: int
    rng: random.Random
    program: Node
    # The chance that an attempt loses its lease right after a write.
    crash_chance: float
    # The number of writes after which the task is cancelled.
    cancel_after: int | None
    # The chance that a signal follows a suspension at once.
    wake_chance: float

    id: str = ""
    writes: int = 0
    unsent: list[str] = field(default_factory=list)
    forced: set[int] = field(default_factory=set)
    # The journal with which a released worker left the run suspended.
    inherited: dict[str, Json] | None = None
    run: Run | None = None

    @classmethod
    def of(cls, seed: int, *, only_released: bool, is_upgrade: bool) -> "Trial":
        rng = random.Random(seed)
        generator = Generator(rng, only_released=only_released)
        program = generator.suspending_program() if is_upgrade else generator.program()
        cancel_after = rng.randint(1, 6) if rng.random() < 0.3 else None
        crash_chance = rng.choice([1, 1, 0.3, 0])
        return cls(seed, rng, program, crash_chance, cancel_after, 0 if is_upgrade else 0.6)


class Driver:
    def __init__(self, server: Server, timeout: float, log: int, *, is_strict: bool) -> None:
        self._server = server
        self._timeout = timeout
        self._log = log
        self._is_strict = is_strict
        self._namespace = f"replay-{uuid.uuid4().hex[:8]}"
        self._trials: dict[str, Trial] = {}
        self._events: dict[str, dict[int, list[Event]]] = defaultdict(lambda: defaultdict(list))

    async def suspend(self, command: list[str], trials: list[Trial]) -> None:
        """Runs each program to one of its waits for a signal. Sets `inherited` if it stays there."""
        await self._each(command, trials, self._suspend_one, lambda _: False)

        for trial in trials:
            if (await self._task(trial)).get("waiting"):
                trial.inherited = await self._journal(trial)

    async def finish(
        self, command: list[str], trials: list[Trial], is_enough: Callable[[Trial], bool]
    ) -> None:
        """Runs each program to its end, and sets its `run`. Begins no more once one `is_enough`."""
        await self._each(command, trials, self._finish_one, is_enough)

    async def _each(
        self,
        command: list[str],
        trials: list[Trial],
        drive: Callable[[Trial], Awaitable[None]],
        is_enough: Callable[[Trial], bool],
    ) -> None:
        waiting = trials[::-1]

        async def take_turns() -> None:
            while waiting:
                trial = waiting.pop()
                await drive(trial)
                if is_enough(trial):
                    waiting.clear()

        async with self._worker(command) as exited:
            ended = asyncio.gather(*(take_turns() for _ in range(RUNS_AT_ONCE)))
            either: list[asyncio.Future[Any]] = [ended, exited]
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            assert ended.done(), "the worker has exited"
            ended.result()

    @asynccontextmanager
    async def _worker(self, command: list[str]) -> AsyncIterator[asyncio.Task[None]]:
        """Yields a task that ends with the worker's output."""
        async with proxy(self._server, self._on_write) as url:
            settings = {
                "QUORATE_URL": url,
                "QUORATE_TOKEN": self._server.token,
                "QUORATE_NAMESPACE": self._namespace,
                "REPLAY_STRICT": "1" if self._is_strict else "",
            }
            env = {name: it for name, it in os.environ.items() if not name.startswith("QUORATE_")}
            worker = await asyncio.create_subprocess_exec(
                *command, env=env | settings, stdout=asyncio.subprocess.PIPE, stderr=self._log
            )
            assert worker.stdout
            reading = asyncio.create_task(self._read_events(worker.stdout))

            try:
                yield reading
            finally:
                if worker.returncode is None:
                    worker.kill()
                await asyncio.gather(reading, worker.wait())

        # The cluster would otherwise go on offering tasks to the dead worker.
        for agent in (await self._server.send("GET", "/v1/agents"))["agents"]:
            if agent["spec"]["namespace"] == self._namespace:
                path = f"/v1/agents/{agent['id']}?incarnation={agent['incarnation']}"
                await self._server.send("DELETE", path)

    async def _read_events(self, lines: asyncio.StreamReader) -> None:
        async for line in lines:
            task, attempt, *event = json.loads(line)
            self._events[task][attempt].append(Event(*event))

    async def _suspend_one(self, trial: Trial) -> None:
        await self._submit(trial)
        async for task in self._follow(trial):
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

    async def _finish_one(self, trial: Trial) -> None:
        if not trial.id:
            await self._submit(trial)
        async for task in self._follow(trial):
            if task.get("waiting"):
                await self._signal_any(trial)

        task = await self._task(trial)
        trial.run = Run(task, await self._journal(trial), self._events[trial.id], trial.forced)

    async def _follow(self, trial: Trial) -> AsyncIterator[Json]:
        """Yields the task again and again, until it has ended or its time is up."""
        deadline = time.monotonic() + self._timeout
        while time.monotonic() < deadline:
            await asyncio.sleep(POLL_SECONDS)
            task = await self._task(trial)
            if task.get("finished"):
                return
            yield task

    async def _task(self, trial: Trial) -> Json:
        task: Json = await self._server.send("GET", f"/v1/tasks/{trial.id}")
        return task

    async def _journal(self, trial: Trial) -> dict[str, Json]:
        page = await self._server.send("GET", f"/v1/tasks/{trial.id}/journal")
        return {entry["name"]: entry for entry in page["entries"]}

    async def _submit(self, trial: Trial) -> None:
        task = {
            "namespace": self._namespace,
            "capabilities": ["program"],
            "input": json.dumps(asdict(trial.program)),
            "retry": {"attempts_max": 4, "backoff_ms": 1},
            "timeouts": {"heartbeat_ms": 120_000},
            "idempotency_key": str(trial.seed),
        }
        trial.id = str((await self._server.send("POST", "/v1/tasks", task))["id"])
        self._trials[trial.id] = trial

        if trial.rng.random() < 0.3:
            await self._signal(trial, f"g{trial.rng.randrange(3)}")

    async def _signal(self, trial: Trial, name: str) -> None:
        await self._server.send("PUT", f"/v1/tasks/{trial.id}/signals/{name}", {"value": name})

    async def _signal_any(self, trial: Trial) -> None:
        if trial.unsent:
            await self._signal(trial, trial.unsent.pop(trial.rng.randrange(len(trial.unsent))))

    async def _on_write(self, write: Json, written: Json) -> None:
        id = write["task"]
        while not (trial := self._trials.get(id)):  # the worker has overtaken `_submit`
            await asyncio.sleep(0.01)
        trial.writes += 1
        is_cancel_due = trial.writes == trial.cancel_after
        trial.unsent += [entry["name"] for entry in write["entries"] if entry.get("signal")]

        has_progressed = any(not one["name"].startswith("$running/") for one in write["entries"])
        if has_progressed and not written["suspended"] and trial.rng.random() < trial.crash_chance:
            trial.forced.add((await self._task(trial))["attempts"])
            body = {"token": write["token"], "delay_ms": 1, "reason": "a forced replay"}
            await self._server.send("POST", f"/v1/tasks/{id}/defer", body)
        if is_cancel_due:
            await self._server.send("POST", f"/v1/tasks/{id}/cancel?grace_ms={HOUR_MS}")
        while trial.unsent and trial.rng.random() < (
            trial.wake_chance if written["suspended"] else 0.2
        ):
            await self._signal_any(trial)
