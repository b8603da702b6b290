"""The worker loop: register, poll, renew, report and drain."""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, TypeVar

from . import _trace
from ._client import AsyncClient
from ._errors import ConflictError, NotFoundError, PermanentError, QuorateError
from ._job import Handler, Job, invoke
from ._values import encode, to_inline

T = TypeVar("T")
Json = dict[str, Any]

log = logging.getLogger("quorate")

# Seconds between heartbeats, and at most between renewals, which also reveal a cancellation.
_BEAT = 1.0
_POLL_WAIT = 5.0
# The longest pause between registrations that end before their first poll is answered.
_REGISTER_PAUSE_MAX = 8.0
# The API's limit on the lists of an exchange.
_EXCHANGE_ITEMS_MAX = 1024
# Broadcasts without replies take no slot at the node. Polling pauses while this many jobs wait for
# a local slot, so that further messages stay in the node's bounded mailbox.
_BACKLOG_MAX = 256
_REASON_CHARS_MAX = 4096


class Runner:
    def __init__(
        self,
        client: AsyncClient,
        registration: Json,
        handlers: dict[str, Handler],
        drain_timeout: float,
    ) -> None:
        self._client, self._http = client, client._http
        self._registration = {**registration, "capabilities": list(handlers)}
        self._handlers = handlers
        self._drain_timeout = drain_timeout
        self._slots: int = registration["slots"]
        self._task_slots = asyncio.Semaphore(self._slots)
        self._call_slots = asyncio.Semaphore(self._slots)
        self._agent: Json | None = None
        self._jobs: set[asyncio.Task[None]] = set()
        self._leases: dict[tuple[str, int], asyncio.Task[None]] = {}
        self._calls: dict[str, asyncio.Task[None]] = {}
        # A node that lags may deliver a lease again shortly after its result.
        self._reported: deque[tuple[str, int]] = deque(maxlen=_EXCHANGE_ITEMS_MAX)
        self._stopping: asyncio.Future[None] = asyncio.Future()
        self._aborting: asyncio.Future[None] = asyncio.Future()

    def stop(self) -> None:
        for stage in (self._stopping, self._aborting):
            if not stage.done():
                return stage.set_result(None)

    async def run(self) -> None:
        polling, beating = asyncio.create_task(self._poll()), asyncio.create_task(self._beat())
        try:
            await asyncio.wait([polling, self._stopping], return_when=asyncio.FIRST_COMPLETED)
            if polling.done():
                polling.result()
            polling.cancel()
            log.info("draining %d jobs", len(self._jobs))
            with suppress(TimeoutError):
                async with asyncio.timeout(self._drain_timeout):
                    while self._jobs and not self._aborting.done():
                        either = [*self._jobs, self._aborting]
                        await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in (polling, beating, *self._jobs):
                task.cancel()
            await asyncio.wait([polling, beating, *self._jobs], timeout=_BEAT)
            for task in self._jobs:  # handlers that ignore the cancellation
                task.cancel()
            await self._deregister()

    async def _deregister(self) -> None:
        """Hands the unfinished tasks to other agents at once."""
        if agent := self._agent:
            path, query = f"/v1/agents/{agent['id']}", {"incarnation": agent["incarnation"]}
            try:
                await self._http.send("DELETE", path, query=query, once=True, timeout=4)
            except QuorateError as error:
                log.warning("cannot deregister: %s", error)

    async def _poll(self) -> None:
        pause = _BEAT / 4
        while True:
            agent = self._agent = await _persist("register", self._register)
            log.info("registered %s as agent a%s", self._registration["name"], agent["id"])
            try:
                while True:
                    while len(self._jobs) >= 2 * self._slots + _BACKLOG_MAX:
                        await asyncio.wait(self._jobs, return_when=asyncio.FIRST_COMPLETED)
                    self._accept(await _persist("poll", self._exchange))
                    pause = _BEAT / 4
            except (NotFoundError, ConflictError) as error:
                log.warning("registering again: %s", error)
            self._agent = None
            for jobs in (self._leases, self._calls):
                while jobs:
                    jobs.popitem()[1].cancel()
            await asyncio.sleep(pause)
            pause = min(pause * 2, _REGISTER_PAUSE_MAX)

    async def _register(self) -> Any:
        scope = self._client._scope()
        return await self._client.request("POST", "/v1/agents", self._registration, **scope)

    async def _exchange(self) -> Any:
        assert self._agent is not None
        body = {
            "incarnation": self._agent["incarnation"],
            "max": min(self._slots, _EXCHANGE_ITEMS_MAX),
            "wait_ms": int(_POLL_WAIT * 1000),
            "holding": [token for _, token in self._leases],
            "running": list(self._calls)[:_EXCHANGE_ITEMS_MAX],
        }
        path = f"/v1/agents/{self._agent['id']}/exchange"
        return await self._http.json("POST", path, body, wait=_POLL_WAIT, timeout=5)

    async def _beat(self) -> None:
        """Shows that the worker is alive while it runs calls, even if no poll is open."""
        while True:
            await asyncio.sleep(_BEAT)
            if (agent := self._agent) and self._calls:
                path = f"/v1/agents/{agent['id']}/heartbeat"
                with suppress(QuorateError):  # the poll handles these errors
                    await self._http.json("POST", path, {"incarnation": agent["incarnation"]})

    def _accept(self, work: Json) -> None:
        for grant in work["leases"]:
            key = grant["lease"]["task"], grant["lease"]["token"]
            if key not in self._leases and key not in self._reported:
                self._start(self._run_task(grant), self._leases, key)
        for call in work["calls"]:
            self._start(self._run_call(call), self._calls if call["reply"] else {}, call["id"])
        for id in work["cancelled"]:
            if job := self._calls.pop(id, None):
                job.cancel()

    def _start(
        self, work: Coroutine[Any, Any, None], index: dict[T, asyncio.Task[None]], key: T
    ) -> None:
        job = index[key] = asyncio.create_task(work)
        self._jobs.add(job)
        job.add_done_callback(self._jobs.discard)
        job.add_done_callback(lambda _: index.pop(key, None))

    async def _run_task(self, grant: Json) -> None:
        lease, spec = grant["lease"], grant["spec"]
        id, token = lease["task"], lease["token"]
        traceparent = _trace.of_task(spec.get("trace", ""), id, token)

        async def report(verb: str, body: Json) -> None:
            path, body = f"/v1/tasks/{id}/{verb}", {"token": token, **body}
            await _persist(f"{verb} task {id}", lambda: self._http.json("POST", path, body))

        renewing = asyncio.create_task(self._renew(lease))
        try:
            try:
                async with self._task_slots:
                    data = await self._execute(
                        spec,
                        id=id,
                        attempt=lease["attempt"],
                        traceparent=traceparent,
                        token=token,
                        labels=spec.get("labels", {}),
                    )
                result = await _persist("store a result", lambda: self._client._store(data))
            except Exception as error:  # noqa: BLE001 - any error fails the attempt
                reason, retry = _failure(id, error)
                await report("fail", {"reason": reason, "retry": retry})
            else:
                await report("complete", {"result": result})
            self._reported.append((id, token))
        except QuorateError as error:
            log.warning("the outcome of task %s was not recorded: %s", id, error)
        finally:
            renewing.cancel()

    async def _renew(self, lease: Json) -> None:
        id, token, term = lease["task"], lease["token"], lease["term_ms"] / 1000
        while True:
            await asyncio.sleep(min(term / 3, _BEAT))
            try:
                path = f"/v1/tasks/{id}/renew"
                await self._http.json("POST", path, {"token": token}, timeout=term / 3)
            except (NotFoundError, ConflictError) as error:
                log.info("the lease of task %s has ended: %s", id, error)
                if job := self._leases.pop((id, token), None):
                    job.cancel()
                return
            except QuorateError as error:
                log.warning("cannot renew the lease of task %s: %s", id, error)

    async def _run_call(self, call: Json) -> None:
        id = call["id"]
        traceparent = call.get("traceparent") or _trace.of_unrecorded_call(call["trace"])
        deadline = asyncio.timeout(call["deadline_ms"] / 1000)

        async def reply(body: Json) -> None:
            if call["reply"]:
                await self._http.json("POST", f"/v1/calls/{id}/reply", body)

        try:
            try:
                async with deadline, self._call_slots:
                    data = await self._execute(
                        call,
                        id=id,
                        attempt=call["attempt"],
                        traceparent=traceparent,
                        swarm=call.get("swarm"),
                    )
            except Exception as error:  # noqa: BLE001 - any error fails the attempt
                if not deadline.expired():
                    reason, retry = _failure(id, error)
                    await reply({"error": reason, "retry": retry})
                return
            try:
                await reply({"result": to_inline(data)})
            except QuorateError as error:
                if error.kind != "too-large":
                    raise
                await reply({"error": str(error), "retry": False})
        except QuorateError as error:
            log.info("the reply to call %s was not delivered: %s", id, error)

    async def _execute(self, work: Json, **facts: Any) -> bytes:
        # Any agent may get a task that names no capability.
        wanted = work.get("capabilities") or list(self._handlers)
        capability = next((name for name in wanted if name in self._handlers), None)
        if capability is None:
            raise LookupError(f"this worker has no handler for {wanted}")
        data = await _persist("fetch an input", lambda: self._client._load(work["input"]))
        job = Job(data, capability=capability, content_type=work["content_type"], **facts)
        with _trace.handler_span(capability, job.traceparent, job.token is not None):
            return encode(await invoke(self._handlers[capability], job))[0]


async def _persist(action: str, request: Callable[[], Awaitable[T]]) -> T:
    """Repeats a request for as long as the cluster is unavailable."""
    while True:
        try:
            return await request()
        except QuorateError as error:
            if not error.transient:
                raise
            log.warning("cannot %s yet: %s", action, error)
            await asyncio.sleep(_BEAT / 4)


def _failure(id: str, error: Exception) -> tuple[str, bool]:
    """Logs a failure, and returns its reason and whether another attempt may succeed."""
    log.warning("job %s failed", id, exc_info=error)
    reason = f"{type(error).__name__}: {error}"[:_REASON_CHARS_MAX]
    return reason.encode(errors="replace").decode(), not isinstance(error, PermanentError)
