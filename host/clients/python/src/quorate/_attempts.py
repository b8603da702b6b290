"""Takes one task or call from its arrival to the report of its outcome."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing, nullcontext, suppress
from dataclasses import replace
from functools import cached_property, partial
from typing import Any, TypeVar

from . import _trace
from ._blobs import load_or_defer
from ._client import AsyncClient
from ._drain import Drain
from ._errors import ConflictError, PermanentError, QuorateError
from ._execution import Executor, Outcome
from ._failure import Failure
from ._failure_log import FailureLog
from ._http_link import HttpLink, needing_space
from ._job import Job
from ._output import REPLY_BYTES_MAX, Output, ProgressSender
from ._renewals import Renewal, Renewals
from ._reports import Reports
from ._retry import persist, within_size_limit
from ._retry_later import RetryLater
from ._running_turns import RunningTurns
from ._slots import NoSlot, Slots
from ._stalls import Stalls
from ._turn import SessionId, Turn
from ._values import INLINE_BYTES_MAX, from_inline, to_inline
from ._workflow.engine import Engine
from ._workflow.journal import Journal
from ._workflow.link import NoSpace
from ._workflow.run import Run
from ._workflow.settings import Settings
from ._workflow.space import SpaceWait

T = TypeVar("T")
Json = dict[str, Any]

log = logging.getLogger("quorate")

# Seconds for which a failure's report or a suspension waits for the output that preceded it.
_FLUSH_WAIT = 2.0
# The tasks whose deferrals are counted. Beyond that, the oldest starts again with a short delay.
_DEFERRED_MAX = 16_384


class Attempts:
    def __init__(
        self,
        client: AsyncClient,
        executors: Mapping[str, Executor],
        settings: Mapping[str, Settings],
        slots: int,
        stalls: Stalls,
        drain: Drain,
    ) -> None:
        self._client, self._http = client, client._http
        self._executors, self._stalls = executors, stalls
        self._settings = settings
        self._drain = drain
        self._deferrals: dict[str, int] = {}
        self._turns = RunningTurns()
        self._failures = FailureLog()
        # The jobs of calls that only have their reply left to send.
        self.replying: set[asyncio.Task[object]] = set()
        self.task_slots, self.call_slots = Slots("task", slots), Slots("call", slots)

    async def persist(self, action: str, request: Callable[[], Awaitable[T]]) -> T:
        """Repeats a request until a node gives a final answer."""
        return await persist(action, request, self._stalls.since)

    @cached_property
    def link(self) -> HttpLink:
        """The first use has to be on the runner's loop."""
        return HttpLink(self._client, asyncio.get_running_loop())

    @cached_property
    def _engine(self) -> Engine:
        return Engine(self.link, asyncio.get_running_loop())

    @cached_property
    def _renewals(self) -> Renewals:
        return Renewals(self.link.live, self._stalls)

    async def aclose(self) -> None:
        self._engine.close()
        await self.link.aclose()

    async def _post(self, path: str, body: Json, **query: Any) -> None:
        send = partial(self._http.command, "POST", path, body, query=query, timeout=10)
        await self.persist(f"send {path}", send)

    async def run_task(
        self, grant: Json, reports: Reports, lost: Callable[[], None], *, is_repeat: bool
    ) -> bool:
        """Returns whether a report has ended the lease. Calls `lost` if the lease ends first."""
        lease, spec = grant["lease"], grant["spec"]
        id, token, term = lease["task"], lease["token"], lease["term_ms"] / 1000
        path = f"/v1/tasks/{id}"

        async def post(verb: str, **body: Any) -> None:
            await renewal.report(self._post(f"{path}/{verb}", {"token": token, **body}))

        async def send_progress(done_ppm: int, note: str) -> None:
            body = {"token": token, "done_ppm": done_ppm, "note": note}
            await self.link.live.progress(id, body, timeout=2)

        async def send_output(offset: int, chunk: bytes) -> None:
            body = {"token": token, "offset": offset, "chunk": to_inline(chunk)}
            send = partial(self.link.live.output, id, body, timeout=10)
            await self.persist(f"send {path}/output", send)

        progress = ProgressSender(send_progress)
        output = Output(send_output)

        async def flush_reports() -> None:
            with suppress(TimeoutError):
                async with asyncio.timeout(_FLUSH_WAIT):
                    await progress.flush()
                    await output.flush()

        engine = self._engine
        capability = self._capability_of(spec)
        settings = self._settings_of(grant, capability, is_repeat)
        if settings.entries is not None:
            engine.cache.take(id)
        journal = Journal(
            id, token, lambda: engine, lost, flush_reports, settings.entries, settings.deferrals
        )
        gate = self._drain.add_task(
            capability or "", spec, partial(self._failures.on_step_failed, id)
        )
        run = Run(journal, settings, gate)
        renewal = self._renewals.start(id, token, term, gate, lost)
        try:
            with self._stalls.watching(id, term), closing(progress), closing(output), closing(run):
                turn = settings.turn
                async with self._turns.hold(turn.session, token, lost) if turn else nullcontext():
                    outcome = await self._execute(
                        spec,
                        capability,
                        self.task_slots,
                        output,
                        id=id,
                        attempt=lease["attempt"],
                        traceparent=_trace.of_task(spec.get("trace", ""), id, token),
                        token=token,
                        labels=spec.get("labels", {}),
                        _fairness_key=spec.get("fairness_key"),
                        _report=progress.report,
                        _run=run,
                        _polls_as_cancelling=self.link.cancels.is_cancelling,
                    )
            if not isinstance(outcome, Failure):
                result = outcome or output.since(0)
                outcome = await self._complete(reports, renewal, result, run)
                if outcome is None:
                    return True
            if _pauses(outcome, run) and await _pause(post, id, outcome):
                self._failures.on_paused(id, outcome)
                return True
            if outcome.deferral:
                self._count_deferral(id, settings.deferrals + 1)
            if not (outcome.deferral and await _defer(post, *outcome.deferral)):
                self._failures.on_job_failed(id, outcome)
                fail = partial(reports.fail, id, token, outcome.reason, outcome.retry)
                await renewal.report(self.persist(f"send {path}/fail", fail))
            return True
        except NoSlot as cause:
            log.warning("handing back task %s: %s", id, cause)
            # If this is refused, the lease expires, or arrives again once a slot is free.
            return await _defer(post, 0, "the worker has no free slot")
        except QuorateError as error:
            log.warning("the outcome of task %s was not recorded: %s", id, error)
            return False
        finally:
            self._renewals.stop(renewal)
            self._drain.remove_task(gate)

    def _count_deferral(self, id: str, count: int) -> None:
        self._deferrals[id] = count
        if len(self._deferrals) > _DEFERRED_MAX:
            del self._deferrals[next(iter(self._deferrals))]

    async def _complete(
        self, reports: Reports, renewal: Renewal, result: bytes, run: Run
    ) -> Failure | None:
        """Returns the failure to report instead, if the cluster refuses the completion."""
        id = renewal.id
        effects = run.effects

        async def put_blob(data: bytes) -> str:
            return await self._upload("store a value", id, run, partial(self._client._upload, data))

        try:
            if len(result) <= INLINE_BYTES_MAX:
                payload = to_inline(result)
            else:
                store = partial(self._client._store, result)
                payload = await self._upload("store a result", id, run, store)
            fields = await effects.encode(put_blob) if effects else None
            send = partial(reports.complete, id, renewal.token, payload, fields)
            action = f"send /v1/tasks/{id}/complete"
            await renewal.report(self.persist(action, lambda: within_size_limit(send())))
        except RetryLater as deferral:
            return Failure.of(deferral)
        except ConflictError:
            raise
        except QuorateError as error:
            # Every further attempt would have the same effects.
            is_final = effects is not None and error.status in (400, 413)
            return replace(Failure.of(error), retry=not is_final)
        return None

    def _settings_of(self, grant: Json, capability: str | None, is_repeat: bool) -> Settings:
        spec = grant["spec"]
        run_ms = spec.get("timeouts", {}).get("run_ms")
        session = SessionId.of(spec)
        return replace(
            Settings() if capability is None else self._settings[capability],
            is_replay=grant["lease"]["attempt"] > 1,
            run_timeout=None if run_ms is None else run_ms / 1000,
            turn=Turn(grant["lease"]["task"], session, grant.get("state")) if session else None,
            is_repeat=is_repeat,
            deferrals=self._deferrals.pop(grant["lease"]["task"], 0),
            # A node that lags may lack the steps of the earlier job, which would then run again.
            entries=None if is_repeat else grant.get("journal"),
        )

    def _capability_of(self, work: Json) -> str | None:
        wanted = work.get("capabilities")
        if not wanted:
            # Any agent may get such work, and must not guess which of its handlers was meant.
            return next(iter(self._executors)) if len(self._executors) == 1 else None

        for name in wanted:
            if name in self._executors:
                return str(name)
        return None

    def _no_handler(self, work: Json) -> Exception:
        if wanted := work.get("capabilities"):
            return LookupError(f"this worker has no handler for {wanted}")
        return PermanentError(
            "the job names no capability, and this worker has several handlers;"
            f" name one of {', '.join(sorted(self._executors))}"
        )

    async def _upload(self, action: str, id: str, run: Run, put: Callable[..., Awaitable[T]]) -> T:
        """Raises `RetryLater` if there is no space for a value that a replay would produce again."""
        if not run.is_replayable:
            return await self.persist(action, lambda: within_size_limit(put()))

        wait = SpaceWait(id, run.settings.deferrals)
        while True:
            try:
                return await self.persist(
                    action, lambda: needing_space(within_size_limit(put(retries_busy=False)))
                )
            except NoSpace as refusal:
                if deferral := wait.deferral(refusal):
                    raise deferral from None
                await wait.pause(refusal)

    async def run_call(self, call: Json, expired: Callable[[], None]) -> None:
        """Calls `expired` if the deadline passes first."""
        id = call["id"]
        deadline = asyncio.get_running_loop().call_later(call["deadline_ms"] / 1000, expired)
        try:
            with self._stalls.watching(id):
                await self._answer(call)
        except QuorateError as error:
            log.info("the reply to call %s was not delivered: %s", id, error)
        finally:
            deadline.cancel()

    async def _answer(self, call: Json) -> None:
        id, path = call["id"], f"/v1/calls/{call['id']}"

        async def post(verb: str, **body: Any) -> None:
            await self._post(f"{path}/{verb}", body)

        async def send(offset: int, chunk: bytes) -> None:
            body = {"offset": offset, "chunk": to_inline(chunk)}
            if offset == 0:
                # The caller waits for the first chunk, so that waits for no batch.
                return await post("output", **body)

            request = partial(self.link.live.call_output, id, body, timeout=10)
            await self.persist(f"send {path}/output", request)

        is_streamed = call["reply"] and not call.get("swarm")
        with closing(Output(send if is_streamed else None, hold_back=True)) as output:
            execute = partial(
                self._execute,
                call,
                self._capability_of(call),
                self.call_slots,
                output,
                id=id,
                attempt=call["attempt"],
                traceparent=call.get("traceparent") or _trace.of_unrecorded_call(call["trace"]),
                swarm=call.get("swarm"),
            )
            try:
                outcome = await execute(patient=not call["reply"])
            except NoSlot as cause:
                log.warning("handing back call %s: %s", id, cause)
                if await _defer(post, 0, "the worker has no free slot"):
                    return
                outcome = await execute(patient=True)
            if outcome is None:
                await output.flush(leaving=REPLY_BYTES_MAX)

        if job := asyncio.current_task():
            self.replying.add(job)
            job.add_done_callback(self.replying.discard)
        if isinstance(outcome, Failure):
            if not (outcome.deferral and call["reply"] and await _defer(post, *outcome.deferral)):
                self._failures.on_job_failed(id, outcome)
                if call["reply"]:
                    await post("reply", error=outcome.summary, retry=outcome.retry)
        elif call["reply"]:
            rest = outcome or output.since(output.sent)
            try:
                await self._reply(path, rest, output.sent if output.started else None)
            except QuorateError as error:
                if error.kind != "too-large":
                    raise
                await post("reply", error=str(error), retry=False)

    async def _reply(self, path: str, rest: bytes, offset: int | None) -> None:
        """With `offset`, the node drops the bytes of a chunk whose acknowledgement is missing."""
        if len(rest) > REPLY_BYTES_MAX:  # a proxy may refuse it before a node can
            detail = f"the reply has {len(rest)} bytes; the limit is {REPLY_BYTES_MAX}"
            raise QuorateError(f"{detail}, unless a generator streams it", "too-large")
        await self._post(f"{path}/reply", {"result": to_inline(rest)}, offset=offset)

    async def _execute(
        self,
        work: Json,
        capability: str | None,
        slots: Slots,
        output: Output,
        patient: bool = False,
        **facts: Any,
    ) -> Outcome:
        if capability is None:
            return Failure.of(self._no_handler(work))

        await slots.acquire(patient=patient)
        try:
            try:
                data = await self._fetch_input(work, may_defer="token" in facts)
                job = Job(data, capability=capability, content_type=work["content_type"], **facts)
                execution = self._executors[capability](job, output.write)
            except Exception as error:  # noqa: BLE001 - any error fails only the attempt
                return Failure.of(error)

            def abandon() -> None:
                output.close()
                if job._run:
                    job._run.close()

            outcome = await slots.outcome(job.id, execution, abandon)
        finally:
            slots.release()

        if isinstance(outcome, Failure):
            with suppress(TimeoutError):
                async with asyncio.timeout(_FLUSH_WAIT):
                    await output.flush()
        return outcome

    async def _fetch_input(self, work: Json, *, may_defer: bool) -> bytes:
        if "blob" not in work["input"]:
            return from_inline(work["input"])

        load = partial(self._client._load, work["input"])
        # The ledger refuses to defer a task whose results are compared among nodes.
        if may_defer and not work.get("liars_max"):
            load = partial(load_or_defer, self._client, work["input"])
        return await self.persist("fetch an input", load)


def _pauses(failure: Failure, run: Run) -> bool:
    is_abandoned = not (failure.retry or failure.ends_run)
    return failure.pauses_run or (is_abandoned and run.pauses)


async def _pause(post: Callable[..., Awaitable[None]], id: str, failure: Failure) -> bool:
    """Returns whether the node has taken the report. Raises if the lease has ended."""
    fields = {"until_retry": True} if failure.until_retry else {}
    try:
        await post("pause", reason=failure.reason, **fields)
    except ConflictError:
        raise
    except QuorateError as error:
        # The ledger refuses to pause a task whose results are compared among nodes.
        log.warning("cannot pause task %s: %s", id, error)
        return False
    return True


async def _defer(post: Callable[..., Awaitable[None]], delay: float, reason: str) -> bool:
    """Returns whether the node has taken the job back."""
    try:
        await post("defer", delay_ms=round(delay * 1000), reason=reason)
    except QuorateError as error:
        log.info("cannot defer a job: %s", error)
        return False
    return True
