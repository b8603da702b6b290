"""Replays the waiting and paused runs against a worker's handlers, without any step or write."""

import asyncio
from collections.abc import Mapping
from contextlib import AsyncExitStack, aclosing, closing, suppress
from dataclasses import dataclass, replace

from . import _trace
from ._client import AsyncClient
from ._errors import NotFoundError
from ._execution import InProcess
from ._failure import Failure
from ._http_link import HttpLink
from ._job import Handler, Job
from ._turn import SessionId, Turn
from ._values import Task
from ._workflow import event_notes
from ._workflow.engine import Engine
from ._workflow.journal import Journal
from ._workflow.run import Run
from ._workflow.scheduler import Replayed
from ._workflow.settings import Settings

# The runs that are replayed at a time.
_RUNS_MAX = 16


@dataclass(frozen=True)
class ReplayProblem:
    """The run of the task `id` would not continue faithfully. `reason` names the entries."""

    id: str
    capability: str
    reason: str

    def __str__(self) -> str:
        return f"task {self.id} ({self.capability}): {self.reason}"


async def check(
    client: AsyncClient,
    handlers: Mapping[str, Handler],
    settings: Mapping[str, Settings],
    timeout: float,
) -> list[ReplayProblem]:
    loop = asyncio.get_running_loop()
    async with client, AsyncExitStack() as stack:
        link = await stack.enter_async_context(aclosing(HttpLink(client, loop)))
        engine = stack.enter_context(closing(Engine(link, loop)))

        runs: dict[str, tuple[Task, str]] = {}
        for state in ("queued", "retrying"):
            for capability in handlers:
                async for task in client.tasks(state=state, capability=capability):
                    wanted = task.record["spec"]["capabilities"]
                    if task.attempts and task.workflow and task.workflow.entries:
                        runs[task.id] = task, next(name for name in wanted if name in handlers)

        slots = asyncio.Semaphore(_RUNS_MAX)

        async def check_one(task: Task, capability: str) -> ReplayProblem | None:
            async with slots:
                reason = await _replay(
                    client,
                    engine,
                    task,
                    capability,
                    handlers[capability],
                    settings[capability],
                    timeout,
                )
            return ReplayProblem(task.id, capability, reason) if reason else None

        found = await asyncio.gather(*(check_one(*run) for run in runs.values()))
    return [problem for problem in found if problem]


async def _replay(
    client: AsyncClient,
    engine: Engine,
    task: Task,
    capability: str,
    handler: Handler,
    settings: Settings,
    timeout: float,
) -> str | None:
    spec = task.record["spec"]
    turn = None
    if session := SessionId.of(spec):
        state = await client.session(session.capability, session.name)._payloads()
        # If the turn has ended meanwhile, this may not be the state that it read.
        with suppress(NotFoundError):
            if (await client.task(task.id)).finished:
                return None
        turn = Turn(task.id, session, state)

    # No lease has the token 0, so the cluster would refuse any write.
    journal = Journal(task.id, 0, lambda: engine, lambda: None)
    run = Run(journal, replace(settings, is_replay=True, is_check=True, turn=turn))
    job = Job(
        await client._load(spec["input"]),
        id=task.id,
        capability=capability,
        content_type=spec["content_type"],
        attempt=task.attempts + 1,
        traceparent=_trace.of_task(spec.get("trace", ""), task.id, 0),
        token=0,
        labels=spec.get("labels", {}),
        _fairness_key=spec.get("fairness_key"),
        _run=run,
    )

    execution = InProcess(handler, asyncio.get_running_loop(), job, lambda _: None)
    with closing(run):
        await asyncio.wait([asyncio.wrap_future(execution.ended)], timeout=timeout)
        if not execution.ended.done():
            execution.cancel()
            return f"the replay did not reach the end of the journal within {timeout:g} s"

    outcome = execution.ended.result()
    # The task may have been removed meanwhile.
    with suppress(NotFoundError):
        if isinstance(outcome, Failure) and not isinstance(outcome.error, Replayed):
            await client.task(task.id)
            return str(outcome.error)
        return await _check_events(client, task, journal, run.event_places)
    return None


async def _check_events(
    client: AsyncClient, task: Task, journal: Journal, places: list[int]
) -> str | None:
    """Only a suspended run has stored all events that it has emitted."""
    if not (task.waiting and task.run):
        return None

    stored = task.run.stored_outside_steps
    noted = event_notes.parse(journal.entries.values(), stored)
    if not (mismatch := event_notes.mismatch(places, stored, noted or None, task.run.version)):
        return None

    # If the run has woken meanwhile, the replay may have gone further than `task` shows.
    now = await client.task(task.id)
    return mismatch if now.waiting and now.attempts == task.attempts else None
