"""The worker loop: register, poll, start jobs and drain."""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Coroutine, Mapping
from concurrent.futures import InvalidStateError
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from . import _loops
from ._attempts import Attempts, Json
from ._client import AsyncClient
from ._drain import Drain
from ._errors import ConflictError, NotFoundError, QuorateError
from ._execution import Executor
from ._metrics import MetricsReporter, MetricsSource
from ._push import Receiver, Withdrawn
from ._reports import Reports
from ._stalls import Stalls
from ._values import shaped
from ._workflow.settings import Settings

K = TypeVar("K")

log = logging.getLogger("quorate")

# Seconds between heartbeats.
_BEAT = 1.0
_POLL_WAIT = 5.0
# A poll that leaves out tasks or calls is short, because a slot may become free meanwhile.
_LIMITED_POLL_WAIT = 0.25
# A paused poll ends the worker's open poll. The two may cross, so it is repeated this often.
_CROSSING_POLL_WAIT = 0.1
# Seconds for which a drain waits for the answer to its first paused poll, and then for the end of
# the open poll.
_PAUSE_WAIT = 2.0
_LAST_POLL_WAIT = 1.0
# The longest pause between registrations that end before their first poll is answered.
_REGISTER_PAUSE_MAX = 8.0
# The API's limit on the lists of an exchange.
_EXCHANGE_ITEMS_MAX = 1024
# Broadcasts without replies take no slot at the node. Polling pauses while this many jobs wait for
# a local slot, so that further messages stay in the node's bounded mailbox.
_BACKLOG_MAX = 256
# Seconds for which the reply to a call that has ended may finish, which keeps its connection.
_REPLY_GRACE = 1.0
# Seconds in which a task is handed over once the result for which a drain has waited is recorded.
_HANDOVER_WAIT = 5.0
# Seconds for which a drain waits for cancelled handlers, whose outcomes nobody wants.
_UNWIND_WAIT = 25.0
# Seconds between the reports of a drain's progress, and the jobs that each of them names.
_PROGRESS_INTERVAL = 10.0
_PROGRESS_JOBS_MAX = 5


def failure_fields(settings: Mapping[str, Settings]) -> dict[str, list[str]]:
    """Even an empty `failing` is sent, because it tells the cluster which rules the worker follows."""
    return {
        "pausing": [name for name, its in settings.items() if its.pauses_plain_tasks],
        "failing": [name for name, its in settings.items() if not its.pauses],
    }


class Runner:
    """Any thread may call `drain`, `stop`, `abort` and `drain_left`. The rest belongs to the loop of `run`."""

    def __init__(
        self,
        client: AsyncClient,
        registration: Json,
        executors: Mapping[str, Executor],
        settings: Mapping[str, Settings],
        metrics: MetricsSource,
        drain_timeout: float,
        handler_loop: asyncio.AbstractEventLoop,
    ) -> None:
        self._client, self._http = client, client._http
        self._registration = {**registration, "capabilities": list(executors)}
        self._registration |= failure_fields(settings)
        self._drain = Drain(client, drain_timeout)
        self._slots: int = registration["slots"]
        self._stalls = Stalls(handler_loop)
        self._attempts = Attempts(
            client, executors, settings, self._slots, self._stalls, self._drain
        )
        self._metrics = MetricsReporter(self._http, metrics, handler_loop)
        self._agent: Json | None = None
        self._jobs: set[asyncio.Task[object]] = set()
        # The jobs that have not been cancelled.
        self._leases: dict[tuple[str, int], asyncio.Task[object]] = {}
        self._calls: dict[str, asyncio.Task[object]] = {}
        self._messages: dict[object, asyncio.Task[object]] = {}
        # A node that lags may deliver a lease again shortly after its result.
        self._ended: deque[tuple[str, int]] = deque(maxlen=_EXCHANGE_ITEMS_MAX)
        # The leases that have been started, and are not in `_ended`. The oldest is first.
        self._unreported: dict[tuple[str, int], None] = {}
        self._receiver = Receiver(self._http)
        self._stopping, self._aborting = _loops.promise(), _loops.promise()

    def drain(self) -> None:
        with suppress(InvalidStateError):
            self._stopping.set_result(None)

    def stop(self) -> None:
        """Starts the drain, or else cuts it short."""
        for stage in (self._stopping, self._aborting):
            with suppress(InvalidStateError):
                return stage.set_result(None)

    def abort(self) -> None:
        self.stop()
        self.stop()

    def drain_left(self) -> float:
        """The seconds that remain of the drain timeout. An abort leaves none."""
        return 0 if self._aborting.done() else self._drain.seconds_left

    async def run(self, registered: Callable[[], None]) -> None:
        stopping, aborting = map(asyncio.wrap_future, (self._stopping, self._aborting))
        polling = asyncio.create_task(self._poll(registered))
        chores = [polling, *map(asyncio.create_task, (self._beat(), self._stalls.run()))]
        chores.append(asyncio.create_task(self._metrics.run(lambda: self._agent)))
        try:
            await asyncio.wait([polling, stopping], return_when=asyncio.FIRST_COMPLETED)
            if polling.done():
                polling.result()

            self._drain.begin()
            log.info("draining %d jobs", len(self._jobs))
            chores.append(asyncio.create_task(self._log_progress()))
            paused = asyncio.get_running_loop().create_future()
            if agent := self._agent:
                chores.append(asyncio.create_task(self._poll_for_nothing(agent, polling, paused)))
                chores.append(asyncio.create_task(self._drain.find_successors(agent["id"])))
            else:
                polling.cancel()

            chores.append(finishing := asyncio.create_task(self._finish_jobs(polling, paused)))
            await _first_of(finishing, aborting, timeout=self._drain.seconds_left)
            if self._drain.has_waiting_result and not aborting.done():
                await self._await_results(finishing, aborting)
        finally:
            for task in chores:
                task.cancel()
            _cancel_all(self._leases, self._calls, self._messages)
            await asyncio.wait([*chores, *self._jobs], timeout=_BEAT)
            for job in self._jobs:  # handlers that ignore the cancellation
                job.cancel()
            await self._attempts.aclose()
            async with self._client:
                await self._deregister()

    async def _finish_jobs(self, polling: asyncio.Task[None], paused: asyncio.Future[None]) -> None:
        # The open poll may be carrying a call, which the node does not deliver a second time.
        await _first_of(polling, paused, timeout=_PAUSE_WAIT)
        await asyncio.wait([polling], timeout=_LAST_POLL_WAIT)

        while self._leases or self._calls or self._messages:
            await asyncio.wait(self._jobs, timeout=_BEAT)
        if self._jobs:
            await asyncio.wait(self._jobs, timeout=_UNWIND_WAIT)

    async def _log_progress(self) -> None:
        """Logs warnings, because a program that has not set up logging shows nothing less."""
        await asyncio.sleep(_BEAT)
        while True:
            if self._jobs:
                ids = [*(task for task, _ in self._leases), *self._calls][:_PROGRESS_JOBS_MAX]
                log.warning(
                    "draining: %d left (%s), for at most %.0f s more; a second signal stops at once",
                    len(self._jobs),
                    ", ".join(ids) or "no task or call",
                    max(self._drain.seconds_left, 0),
                )
            await asyncio.sleep(_PROGRESS_INTERVAL)

    async def _await_results(self, *ends: asyncio.Future[None]) -> None:
        """Outlasts the drain timeout, because a step whose result is dropped would run again."""
        log.warning("not exiting until the cluster has space for the result of a step")
        while self._drain.has_waiting_result and not any(end.done() for end in ends):
            await _first_of(*ends, timeout=_BEAT)
        await _first_of(*ends, timeout=_HANDOVER_WAIT)

    async def _deregister(self) -> None:
        """Hands the unfinished tasks to other agents at once."""
        if agent := self._agent:
            path, query = f"/v1/agents/{agent['id']}", {"incarnation": agent["incarnation"]}
            try:
                await self._http.command("DELETE", path, query=query, once=True, timeout=4)
            except ConflictError as error:
                log.info("the registration has ended already: %s", error)
            except QuorateError as error:
                log.warning("cannot deregister: %s", error)

    async def _poll(self, registered: Callable[[], None]) -> None:
        pause = _BEAT / 4
        while not self._drain.has_begun:
            agent = self._agent = await self._attempts.persist("register", self._register)
            log.info("registered %s as agent a%s", self._registration["name"], agent["id"])
            registered()
            reports = Reports(self._http, agent, self._attempts.link.writes)
            exchange = partial(self._exchange, agent, reports)
            try:
                while True:
                    while len(self._jobs) >= 2 * self._slots + _BACKLOG_MAX:
                        await asyncio.wait(self._jobs, return_when=asyncio.FIRST_COMPLETED)
                    await self._attempts.persist("poll", exchange)
                    pause = _BEAT / 4
            except Withdrawn:
                return
            except QuorateError as error:
                if self._drain.has_begun:  # the jobs handle an ended registration themselves
                    return
                if not isinstance(error, NotFoundError | ConflictError):
                    raise
                ending = error

            self._agent = None
            if await self._is_replaced(agent):
                name = self._registration["name"]
                log.warning("stopping, because a newer worker has registered as %r", name)
                return self.drain()

            log.warning("registering again: %s", ending)
            _cancel_all(self._leases, self._calls)
            await asyncio.sleep(pause)
            pause = min(pause * 2, _REGISTER_PAUSE_MAX)

    async def _is_replaced(self, agent: Json) -> bool:
        """A poll gets the same refusal if the cluster has only given up on a silent worker."""
        parse = partial(shaped, incarnation=int, spec=dict)
        read = partial(self._http.json, "GET", f"/v1/agents/{agent['id']}", parse)
        try:
            current = await self._attempts.persist("read the registration", read)
        except QuorateError as error:
            log.debug("cannot read the registration: %s", error)
            return False

        # A cluster that was recreated may have given the id to another agent.
        has_name = current["spec"].get("name") == self._registration["name"]
        return bool(has_name and current["incarnation"] > agent["incarnation"])

    async def _poll_for_nothing(
        self, agent: Json, polling: asyncio.Task[None], paused: asyncio.Future[None]
    ) -> None:
        """Tells the cluster to route no calls here, and learns which running ones are cancelled."""
        reports = Reports(self._http, agent)
        with suppress(QuorateError):  # the jobs handle an ended registration themselves
            while True:
                wait = _POLL_WAIT if polling.done() else _CROSSING_POLL_WAIT
                await self._attempts.persist("poll", partial(self._exchange, agent, reports, wait))
                if not paused.done():
                    paused.set_result(None)

    async def _register(self) -> Json:
        parse = partial(shaped, id=int, incarnation=int)
        query = self._client._scope()
        return await self._http.json(
            "POST", "/v1/agents", parse, self._registration, query=query, once=True
        )

    async def _exchange(
        self, agent: Json, reports: Reports, paused_wait: float | None = None
    ) -> None:
        """With `paused_wait`, the poll asks for no work, and stays open for that many seconds."""

        def is_wanted() -> bool:
            return paused_wait is not None or not self._drain.has_begun

        most = min(self._slots, _EXCHANGE_ITEMS_MAX)
        kinds = {"max_leases": self._attempts.task_slots, "max_calls": self._attempts.call_slots}
        limits = {name: min(it.limit, most) for name, it in kinds.items() if it.limit is not None}
        wait = _LIMITED_POLL_WAIT if 0 in limits.values() else _POLL_WAIT
        if paused_wait is not None:
            wait = paused_wait
            limits = dict.fromkeys(kinds, 0)

        body = {
            "incarnation": agent["incarnation"],
            "max": most,
            **limits,
            "wait_ms": int(wait * 1000),
            "holding": [token for _, token in self._leases],
            "running": list(self._calls)[:_EXCHANGE_ITEMS_MAX],
        }
        path = f"/v1/agents/{agent['id']}/exchange"
        await self._receiver.exchange(path, body, partial(self._accept, reports=reports), is_wanted)
        await asyncio.sleep(0)  # the new jobs claim their slots before the next poll

    async def _beat(self) -> None:
        """Shows that the worker is alive while it runs calls, even if no poll is open."""
        while True:
            await asyncio.sleep(_BEAT)
            if (agent := self._agent) and self._calls:
                path = f"/v1/agents/{agent['id']}/heartbeat"
                with suppress(QuorateError):  # the poll handles these errors
                    await self._http.command("POST", path, {"incarnation": agent["incarnation"]})

    def _accept(self, work: Json, reports: Reports) -> None:
        for grant in work["leases"]:
            key = grant["lease"]["task"], grant["lease"]["token"]
            if key not in self._leases and key not in self._ended:
                self._start_lease(key, grant, reports)
        for call in work["calls"]:
            run = partial(self._attempts.run_call, call)
            if call["reply"]:
                self._start(run, self._calls, call["id"])
            else:
                self._start(run, self._messages, object())
        for id in work["cancelled"]:
            # The node also lists a call whose reply it has just received.
            if self._calls.get(id) in self._attempts.replying:
                asyncio.get_running_loop().call_later(_REPLY_GRACE, self._calls.pop(id).cancel)
            else:
                _cancel(self._calls, id)

    def _start_lease(self, lease: tuple[str, int], grant: Json, reports: Reports) -> None:
        is_repeat = lease in self._unreported
        self._unreported[lease] = None
        if len(self._unreported) > len(self._jobs) + _EXCHANGE_ITEMS_MAX:
            del self._unreported[next(iter(self._unreported))]

        run = partial(self._attempts.run_task, grant, reports, is_repeat=is_repeat)
        self._start(run, self._leases, lease, self._remember)

    def _remember(self, lease: tuple[str, int], job: asyncio.Task[object]) -> None:
        if job.cancelled() or job.result():
            self._ended.append(lease)
            self._unreported.pop(lease, None)

    def _start(
        self,
        run: Callable[[Callable[[], None]], Coroutine[Any, Any, object]],
        index: dict[K, asyncio.Task[object]],
        key: K,
        on_done: Callable[[K, asyncio.Task[object]], None] | None = None,
    ) -> None:
        def end(job: asyncio.Task[object]) -> None:
            self._jobs.discard(job)
            _forget(index, key, job)
            if on_done:
                on_done(key, job)

        job = index[key] = asyncio.create_task(run(partial(_cancel, index, key)))
        self._jobs.add(job)
        job.add_done_callback(end)


async def _first_of(*futures: asyncio.Future[Any], timeout: float) -> None:
    await asyncio.wait(futures, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)


def _forget(index: dict[K, asyncio.Task[object]], key: K, job: asyncio.Task[object]) -> None:
    # A call's next attempt may have arrived while the reply to this one was in flight.
    if index.get(key) is job:
        del index[key]


def _cancel(index: dict[K, asyncio.Task[object]], key: K) -> None:
    """Cancels a job at most once, because a second time gives up the slot of a stuck handler."""
    if job := index.pop(key, None):
        job.cancel()


def _cancel_all(*indexes: dict[Any, asyncio.Task[object]]) -> None:
    for index in indexes:
        for key in list(index):
            _cancel(index, key)
