"""Replays the waiting and paused runs against a worker's handlers, without any step or write."""

import asyncio
import itertools
from collections.abc import Mapping
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from . import _loops
from ._errors import NotFoundError
from ._execution import Execution, Served, core_settings
from ._layer import to_command
from ._link import Json
from ._native import NativeCore
from ._values import Task
from ._workflow import dual

if TYPE_CHECKING:
    from ._client import AsyncClient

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
    client: "AsyncClient", served: Mapping[str, Served], version: str, timeout: float
) -> list[ReplayProblem]:
    async with client:
        runs = await _waiting_runs(client, served)
        checker = _Checker(client, served, version, timeout)

        with checker.core:
            checking = asyncio.gather(*(checker.check(*run) for run in runs))
            exited = asyncio.ensure_future(checker.core.exited())
            try:
                either: list[asyncio.Future[Any]] = [checking, exited]
                await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
                if exited.done():
                    exited.result()
                return [problem for problem in checking.result() if problem]
            finally:
                checking.cancel()
                exited.cancel()


async def _waiting_runs(
    client: "AsyncClient", served: Mapping[str, Served]
) -> list[tuple[Task, str]]:
    """Returns each run with the capability whose handler it needs."""
    runs = {}
    for state, capability in itertools.product(("queued", "retrying"), served):
        async for task in client.tasks(state=state, capability=capability):
            wanted = task.record["spec"]["capabilities"]
            if task.attempts and task.workflow and task.workflow.entries:
                runs[task.id] = task, next(name for name in wanted if name in served)
    return list(runs.values())


class _Checker:
    def __init__(
        self, client: "AsyncClient", served: Mapping[str, Served], version: str, timeout: float
    ) -> None:
        self._client = client
        self._timeout_ms = round(min(max(timeout, 0) * 1000, 2**53))
        self._slots = asyncio.Semaphore(_RUNS_MAX)
        self._requests = itertools.count(1)
        self._verdicts: dict[int, Future[Json]] = {}

        settings = core_settings(served, version)
        create = partial(Execution, served)
        self.core = NativeCore(client._http.config, settings, create, self._on_checked)

    async def check(self, task: Task, capability: str) -> ReplayProblem | None:
        async with self._slots:
            reason = await self._replay(task)
        return ReplayProblem(task.id, capability, reason) if reason else None

    def _on_checked(self, news: Json) -> None:
        self._verdicts.pop(news["request"]).set_result(news)

    async def _replay(self, task: Task) -> str | None:
        layer = self.core.layer
        request = next(self._requests)
        verdict = self._verdicts[request] = _loops.promise()
        check = {"request": request, "task": task.record, "timeout_ms": self._timeout_ms}
        with layer.lock:
            layer.add(0, to_command({"check": check}))
            layer.commit()

        news = await dual.result(verdict)
        if "mismatch" in news and await self._is_confirmed(task, news):
            return str(news["mismatch"])
        return None

    async def _is_confirmed(self, task: Task, verdict: Json) -> bool:
        """The task may have been removed or ended during its replay, or have woken up and emitted more."""
        try:
            now = await self._client.task(task.id)
        except NotFoundError:
            return False

        # The state that a turn has read is gone with its end.
        if now.finished and now.session:
            return False
        has_woken = not now.waiting or now.attempts != task.attempts
        return not (verdict.get("is_about_events") and has_woken)
