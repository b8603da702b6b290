"""The library's attempts, without the parts that the node does for a hosted worker."""

import math
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, replace
from functools import cached_property
from typing import TypeVar

from quorate import AsyncClient, Job, _trace
from quorate._attempts import Attempts, Json
from quorate._drain import Drain, TaskGate
from quorate._execution import Execution, Executor, InProcess, Write
from quorate._failure import Failure
from quorate._http_link import HttpLink
from quorate._job import Handler
from quorate._merger import Merger, Single
from quorate._output import REPLY_BYTES_MAX, Output
from quorate._renewals import Renewal, Renewals
from quorate._reports import Reports
from quorate._stalls import Stalls
from quorate._workflow.engine import Engine
from quorate._workflow.settings import Settings

from . import node
from .scheduler import Awaited, Wait, deadline_in, scheduler

T = TypeVar("T")


@dataclass(frozen=True)
class Call:
    id: str
    attempt: int
    capability: str
    content_type: str
    # The bytes, or the payload that names their blob.
    input: bytes | Json
    trace: str
    swarm: str | None


class _NoticedDrain(Drain):
    """The node asks for a handover only when another replica can take over, or must."""

    is_noticed = False

    def is_too_late(self, capability: str) -> bool:
        return self.is_noticed


class _NoRenewals(Renewals):
    def start(
        self, id: str, token: int, term: float, gate: TaskGate, lost: Callable[[], None]
    ) -> Renewal:
        return Renewal(id, token, term, gate, lost, time.monotonic(), math.inf)


class _NoStalls(Stalls):
    """A handler that blocks delays no renewal."""

    def _check(self) -> None:
        pass


class _Unmerged(Merger[T]):
    """The sandbox may use only its own task's routes."""

    def __init__(self) -> None:
        pass

    async def send(
        self,
        single: Single[T],
        item: Callable[[], Json],
        timeout: float,
        retry_until: float = math.inf,
    ) -> T:
        return await single(timeout=timeout)


class _Cancelled(threading.Event):
    """Takes the node's notice also while the handler only computes and checks `job.cancelled`."""

    def is_set(self) -> bool:
        scheduler.breathe()
        return super().is_set()

    def wait(self, timeout: float | None = None) -> bool:
        return scheduler.wait(
            Wait(Awaited.TIME, super().is_set, deadline_in(timeout), is_for_node=True)
        )


def _executor(handler: Handler) -> Executor:
    def start(job: Job, write: Write) -> Execution:
        def report(done_ppm: int, note: str) -> None:
            if job._report:
                job._report(done_ppm, note)
            scheduler.breathe()

        hosted = replace(job, _cancelled=_Cancelled(), _report=report)
        return InProcess(handler, scheduler.handlers, hosted, write)

    return start


class HostedAttempts(Attempts):
    """The methods run on the scheduler's network loop."""

    def __init__(self, handlers: Mapping[str, Handler], settings: Mapping[str, Settings]) -> None:
        client = AsyncClient()
        executors = {name: _executor(handler) for name, handler in handlers.items()}
        self.drain = _NoticedDrain(client, math.inf)
        super().__init__(client, executors, settings, 1, _NoStalls(scheduler.handlers), self.drain)

        # Only a batch would name the agent.
        self._reports = Reports(self._http, {"id": 0, "incarnation": 0})
        self._reports._merger = _Unmerged()
        for slots in (self.task_slots, self.call_slots):
            slots.advice = "check `job.cancelled` in the handler, or the node drops its instance"

    @cached_property
    def link(self) -> HttpLink:
        link = HttpLink(self._client, scheduler.network)
        link.live._streams = _Unmerged()
        return link

    @cached_property
    def _engine(self) -> Engine:
        engine = Engine(self.link, scheduler.network)
        scheduler.network.heartbeats.append(engine._tick)
        return engine

    @cached_property
    def _renewals(self) -> Renewals:
        return _NoRenewals(self.link.live, self._stalls)

    async def attempt(self, grant: Json, lost: Callable[[], None]) -> bool:
        """Returns whether a report has ended the lease."""
        return await self.run_task(grant, self._reports, lost, is_repeat=False)

    async def answer(self, call: Call) -> bytes | Failure:
        """Returns the part of the reply that has not been streamed."""

        async def send(_offset: int, part: bytes) -> None:
            await node.send_output(part)

        work = {
            "capabilities": [call.capability] if call.capability else [],
            "content_type": call.content_type,
            "input": call.input,
        }
        with closing(Output(None if call.swarm else send, hold_back=True)) as output:
            outcome = await self._execute(
                work,
                self._capability_of(work),
                self.call_slots,
                output,
                id=call.id,
                attempt=call.attempt,
                traceparent=_trace.of_unrecorded_call(call.trace),
                swarm=call.swarm,
            )
            if outcome is None:
                # A part has no offset, so none may be in flight beside the reply.
                await output.flush()
                outcome = output.since(output.sent)

        if isinstance(outcome, Failure):
            if not outcome.deferral:
                self._failures.on_job_failed(call.id, outcome)
        elif len(outcome) > REPLY_BYTES_MAX:
            detail = f"the reply has {len(outcome)} bytes; the limit is {REPLY_BYTES_MAX}"
            detail += ", unless a generator streams it"
            return Failure(detail, detail, detail, retry=False)
        return outcome

    async def _fetch_input(self, work: Json, *, may_defer: bool) -> bytes:
        if isinstance(work["input"], bytes):
            return work["input"]
        return await super()._fetch_input(work, may_defer=may_defer)
