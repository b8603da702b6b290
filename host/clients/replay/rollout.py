"""Takes turns of sessions through three deploys: their programs, a change, and its repair.

A turn that has to wait for the next deploy is *parked*: its queue, which it has to itself, is paused.
"""

import asyncio
import json
import math
from dataclasses import asdict, replace
from pathlib import Path

from releases import command_of

from .checks import Event
from .driver import POLL_SECONDS, Driver, Interpreter, Worker
from .hosted import Source
from .moved_cancels import forget_first_interruption
from .plans import CHANGED, REPAIRED
from .programs import ENDLESS_MS, GATE
from .trials import TurnTrial
from .turns import Pause, Turn
from .wire import Json
from .wire import Node as Server

# A run pauses once it has failed for this long. As its back-off, that takes the fewest attempts.
PAUSE_AFTER_MS = 600_000
# A run that has not paused after this many skips is left as it is, and so does not end.
SKIPS_PER_RUN = 8


class Rollout(Driver[TurnTrial]):
    def __init__(
        self, server: Server, timeout: float, log: int, releases: tuple[str, ...], home: Path
    ) -> None:
        super().__init__(server, timeout, log)
        self._releases = releases
        self._home = home
        self._deploy = 0
        # The first worker gets no answer to some writes until it drains, or until just before.
        self._is_about_to_drain = asyncio.Event()
        self._is_draining = asyncio.Event()

    async def finish(self, interpreter: Interpreter, trials: list[TurnTrial]) -> None:
        draining = [trial for trial in trials if trial.plan.scenario == "drain"]
        others = [trial for trial in trials if trial.plan.scenario != "drain"]

        async with self._serving(interpreter):
            first = await self._roll_out(interpreter, 0)
            await self._each(others, self._advance)

            # Both workers serve for a moment, so only unchanged programs may run meanwhile.
            drained = [self._tasks.create_task(self._advance(trial)) for trial in draining]
            second = await self._roll_out(interpreter, CHANGED, after=draining)
            await self._drain(first)
            await self._each([trial for trial in others if not trial.run], self._advance)
            await asyncio.gather(*drained)
            await self._outlast_back_offs([trial for trial in trials if not trial.run])
            await self._each([trial for trial in trials if not trial.run], self._stop_if_paused)

            if unfinished := [trial for trial in trials if not trial.run]:
                await self._drain(second)
                await self._roll_out(interpreter, REPAIRED)
                await self._resume_paused(unfinished)
                await self._each(unfinished, self._advance)

    # The deploys.

    async def _roll_out(
        self, interpreter: Interpreter, deploy: int, after: list[TurnTrial] | None = None
    ) -> Worker:
        """Starts a worker once the turns in `after` have begun, and waits until it has registered."""
        async with asyncio.timeout(self._timeout):
            while not all(trial.attempts or trial.run for trial in after or []):
                await asyncio.sleep(POLL_SECONDS)

            known = {agent["id"] for agent in await self._agents()}
            settings = {"REPLAY_DEPLOY": str(deploy)}
            worker = await self._start_worker(self._released(interpreter, deploy), settings)
            while all(agent["id"] in known for agent in await self._agents()):
                await asyncio.sleep(POLL_SECONDS)

        self._deploy = deploy
        return worker

    def _released(self, interpreter: Interpreter, deploy: int) -> Interpreter:
        release = self._releases[deploy]
        if isinstance(interpreter, Source):
            return replace(interpreter, release=release)
        return command_of(release, interpreter, self._home)

    async def _drain(self, worker: Worker) -> None:
        # No check depends on these pauses. In the first, steps begin that will run into the drain.
        self._is_about_to_drain.set()
        await asyncio.sleep(POLL_SECONDS)

        # In the second, the worker finds its successor, so that it hands the other turns over.
        worker.drain()
        await asyncio.sleep(POLL_SECONDS)
        self._is_draining.set()
        async with asyncio.timeout(self._timeout):
            await worker.drained()

    async def _outlast_back_offs(self, trials: list[TurnTrial]) -> None:
        failing = [trial for trial in trials if trial.plan.scenario == "bug"]
        skip = f"/v1/tasks:skip-time?namespace={self._namespace}&ms={PAUSE_AFTER_MS}"
        for _ in range(SKIPS_PER_RUN * len(failing)):
            if all(trial.pauses or trial.run for trial in failing):
                return
            async with asyncio.timeout(self._timeout):
                await self._server.send("POST", skip)
            await self._each([one for one in failing if not (one.pauses or one.run)], self._settle)

    async def _stop_if_paused(self, trial: TurnTrial) -> None:
        if trial.plan.stops_paused and trial.pauses and not trial.is_parked:
            await self._cancel(trial)
            await self._settle(trial)

    async def _resume_paused(self, trials: list[TurnTrial]) -> None:
        """A new version resumes the runs that another has paused. Any other run needs a retry."""
        for trial in trials:
            task = await self._task(trial) if trial.pauses else {}
            if not task.get("run", {}).get("paused"):
                continue
            deploy = self._deploy_of(trial, task["attempts"])
            if deploy is not None and self._releases[deploy] == self._releases[REPAIRED]:
                await self._server.send("POST", f"/v1/tasks/{trial.id}/retry")

    # One turn.

    async def _advance(self, trial: TurnTrial) -> None:
        """Runs a turn as far as it goes in this deploy."""
        parks = trial.plan.parks[self._deploy :]
        trial.park_at = len(trial.writes) + parks[0] if parks else None

        if not trial.id:
            await self._submit(trial)
            if trial.cancel_after == 0:
                await self._cancel(trial)
        elif trial.is_parked:
            trial.is_parked = False
            await self._set_queue(trial, "resume")
        await self._settle(trial)

    async def _settle(self, trial: TurnTrial) -> None:
        """Sets the turn's `run`, unless it waits for a later deploy or for skipped time."""
        async for task in self._follow(trial):
            is_paused = task.get("run", {}).get("paused")
            pause = Pause(task["attempts"], task.get("error", ""))
            if is_paused and pause not in trial.pauses:
                trial.pauses.append(pause)

            if self._deploy == REPAIRED:
                if is_paused and self._deploy_of(trial, task["attempts"]) == REPAIRED:
                    break
            elif is_paused or self._is_held(trial, task):
                return
            if task.get("waiting"):
                await self._signal_any(trial)

        await self._collect(trial)

    def _is_held(self, trial: TurnTrial, task: Json) -> bool:
        if trial.is_parked:
            return task["state"] in ("queued", "retrying")
        has_bug = "drawn bug" in task.get("error", "")
        return has_bug and task["state"] == "retrying" and not trial.is_cancelled

    def _deploy_of(self, trial: TurnTrial, attempt: int) -> int | None:
        events = trial.attempts.get(attempt)
        return int(events[0].what) if events else None

    async def _collect(self, trial: TurnTrial) -> None:
        session = self._session(trial)
        namespace = f"namespace={self._namespace}"
        task = await self._task(trial)
        journal = await self._journal(trial)
        state = await self._server.send("GET", f"{session}/state?{namespace}")
        events = await self._server.events(f"{session}/events?{namespace}&follow=false")
        forget_first_interruption(trial, journal)

        trial.run = Turn(
            task,
            journal,
            trial.attempts,
            trial.forced,
            frozenset(),
            trial.plan,
            self._releases,
            trial.writes,
            trial.pauses,
            _without_dropped(events),
            {key: json.loads(value["text"]) for key, value in state["values"].items()},
            trial.early_tokens,
            trial.overtaken,
        )

    def _session(self, trial: TurnTrial) -> str:
        return f"/v1/sessions/turn/{trial.seed}"

    def _submission(self, trial: TurnTrial) -> Json:
        plan = trial.plan
        task = super()._submission(trial) | {
            "capabilities": ["turn"],
            "session": str(trial.seed),
            "queue": f"q{trial.seed}",
            "input": json.dumps(
                [asdict(program) for program in plan.programs], separators=(",", ":")
            ),
        }
        if plan.scenario == "bug":
            task["retry"] = {"backoff_ms": PAUSE_AFTER_MS, "backoff_max_ms": PAUSE_AFTER_MS}
        return task

    async def _set_queue(self, trial: TurnTrial, verb: str) -> None:
        path = f"/v1/queues/q{trial.seed}/{verb}?namespace={self._namespace}"
        await self._server.send("POST", path)

    async def _cancel(self, trial: TurnTrial) -> None:
        # A Stop's grace period would run out while the turn is parked.
        if trial.is_cancelled or trial.is_parked:
            return
        trial.is_cancelled = True
        trial.early_tokens.update(event.what for event in trial.logged("token"))

        if trial.plan.is_stop:
            path = f"{self._session(trial)}/stop?namespace={self._namespace}"
            await self._server.send("POST", path, {"turn": trial.id})
        else:
            await super()._cancel(trial)

    def _on_event(self, id: str, attempt: int, event: Event) -> None:
        super()._on_event(id, attempt, event)
        if event.kind == "run":
            self._tasks.create_task(self._on_step(id, event))

    async def _on_step(self, id: str, event: Event) -> None:
        trial = await self._trial(id)
        plan = trial.plan
        if plan.scenario != "stop":
            return

        is_endless = plan.node(0, event.what).amount == ENDLESS_MS
        if is_endless or len(trial.logged("run")) >= (plan.cancel_at_step or math.inf):
            await asyncio.sleep(trial.rng.choice([0, 0.01, 0.15]))
            await self._cancel(trial)

    async def _parks(self, trial: TurnTrial) -> bool:
        is_at_gate = any(entry["name"] == GATE for entry in trial.writes[-1].entries)
        if trial.park_at is None or not (is_at_gate or len(trial.writes) >= trial.park_at):
            return trial.is_parked
        trial.park_at = None

        if trial.plan.scenario == "drain":
            await trial.rng.choice([self._is_about_to_drain, self._is_draining]).wait()
        elif not trial.is_cancelled:
            trial.is_parked = True
            await self._set_queue(trial, "pause")
        return trial.is_parked


def _without_dropped(events: list[Json]) -> list[str]:
    dropped = [ends for event in events if event["kind"] == "drop" for ends in event["dropped"]]
    return [
        json.loads(event["data"]["text"])
        for event in events
        if event["kind"] == "data"
        and not any(first <= event["offset"] <= last for first, last in dropped)
    ]
