"""The workflow methods of one attempt. They check their use, and wait for the worker's core."""

import asyncio
import contextvars
import inspect
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from typing import Any, NoReturn

from .. import _failure
from .._errors import AttemptEnded, ChildFailed, PermanentError, StepFailed
from .._layer import Layer, quoted, to_command
from .._link import Json
from .._turn import SessionId, Turn, current_turn, in_task
from . import dual, guard, quiet, steps
from .branches import Branches
from .context import current_try
from .locks import Locks
from .operations import Operation, Wait
from .results import Handle, Winner, data_of, failure_of, value_of
from .state import SessionState
from .unobserved import TaskWatch, is_attended

# The API's limits. Each event of a step counts with the overhead.
_EVENT_BYTES_MAX = 64 << 10
_STEP_EVENT_BYTES_MAX = 1 << 20
_EVENT_OVERHEAD_BYTES = 16

Answers = list[tuple[Json, bytes]]


class Run:
    """Any thread or task of the handler may call the methods. See `dual` for their form."""

    def __init__(
        self, layer: Layer, start: Json, requests: Iterator[int], step_retries: int
    ) -> None:
        self._layer = layer
        self._lock = layer.lock
        self._job: int = start["job"]
        self.step_retries = step_retries
        self.branches = Branches(layer, self._job, requests)
        self.steps = steps.Steps(layer, self._job, self.branches)

        # The branch in which the handler started.
        self._root: object = None
        self._has_threads = False
        self._is_stopped = False
        self._locks = Locks()
        # By their number.
        self._operations: list[Operation] = []
        self._names: set[str] = set()
        # The steps from `job.start`.
        self._started: list[Operation] = []
        # The tasks that have used the job while nothing waited for them.
        self._unattended: dict[object, TaskWatch] = {}
        # The coroutines that the handler has got, which it may pass to `all` or `first`.
        self._coroutines: dict[Coroutine[Any, Any, Any], Operation] = {}
        # The kind and the `seq` of each entry that the journal had at `load_entries`.
        self.entries: dict[str, tuple[str, int]] = {}

        self.turn: Turn | None = None
        self.state: SessionState | None = None
        if session := start.get("session"):
            session_id = SessionId(start["namespace"], start["capability"], session)
            self.turn = Turn(start["id"], session_id)
            self.state = SessionState(self)

    # The core's side, under the layer's lock.

    def on_news(self, news: Json, data: bytes) -> None:
        match news["type"]:
            case "outcomes" if self._has_threads:
                self._set_aside_for_thread(news)
                self.branches.on_answer(news, data)
            case "try":
                self.steps.start(self._operations[news["step"]], news["try"])
            case "cancel_try":
                self.steps.cancel(news["step"])
            case "abort_try":
                self.steps.abort(news["step"])
            case "interrupted":
                if not self.is_cancelling:
                    self._started.clear()
                self.branches.on_answer(news, data)
            case _:
                self.branches.on_answer(news, data)

    def _set_aside_for_thread(self, news: Json) -> None:
        """This cannot wait until the thread wakes up, because another one may go on first."""
        wait = self.branches.waits.get(news["request"])
        if not wait or wait.loop or wait.branch is self._root:
            return

        for delivery in news["outcomes"]:
            if "failure" in delivery:
                operation = self._operations[delivery["operation"]]
                command = self.branches.failures.on_raised_in_thread(wait.branch, operation)
                self._layer.add(self._job, command)

    def _observe_failures_of(self, thread: object | None) -> None:
        for command in self.branches.failures.caught_by(thread):
            self._layer.add(self._job, command)

    def on_stopped(self) -> None:
        self._is_stopped = True
        self.branches.close(even_steps=True)
        self.steps.cancel_all()

    def on_returned(self, *, has_succeeded: bool) -> None:
        if has_succeeded and self._has_threads:
            self._observe_failures_of(None)
        self.branches.report_failures()
        self.branches.close()

    @property
    def awaits_core(self) -> bool:
        def awaits_steps(wait: Wait) -> bool:
            return {one.number in self.steps.running for one in wait.operations} == {True}

        return not all(map(awaits_steps, self.branches.waits.values()))

    def operation_behind(self, error: BaseException) -> int | None:
        """The operation whose failure the handler passes on with `error`."""
        sole = _failure.sole_member(error)
        return next((one.number for one in self._operations if one.error is sole), None)

    # The handler's side.

    def enter(self) -> None:
        """Marks the caller as the handler's main branch."""
        self._root = dual.branch()
        quiet.owner.set(self.branches)
        self._locks.enter()
        in_task.set(True)
        current_turn.set(self.turn)

    @property
    def is_cancelling(self) -> bool:
        return self.branches.cancellation.has_interrupted

    async def is_cancel_requested(self) -> bool:
        """For a long step that can stop early."""
        [(journal, _)] = await self.request([("inspect", {"is_fresh": True})], is_ordered=False)
        return bool(journal.get("is_cancel_requested"))

    async def load_entries(self) -> None:
        """Fills `entries`, which does not count as asking for any of them."""
        asked: list[tuple[str, Json]] = [("inspect", {}), ("wait", {"operations": []})]
        (journal, _), _ = await self.request(asked, is_ordered=True)
        self.entries = journal["entries"]

    def defer(self, outage: Exception) -> NoReturn:
        """Whatever the handler then returns or raises, the attempt ends with `outage`."""
        self._fail(outage)
        raise AttemptEnded

    def calling_step(self) -> steps.Try | None:
        """The try of a step that the caller is part of. Raises if the caller has no context."""
        if (this_try := current_try.get()) and this_try.steps is self.steps:
            return this_try
        if quiet.owner.get() is self.branches:
            return None

        # A plain thread may work for the handler, for a running step, or for a try that has ended.
        raise PermanentError(
            "cannot tell which step, if any, this thread belongs to;"
            " start it with `asyncio.to_thread` or `contextvars.copy_context().run`"
        )

    def emit(self, data: bytes) -> None:
        this_try = self.calling_step()
        if len(data) > _EVENT_BYTES_MAX:
            raise PermanentError(f"the event has {len(data)} bytes; the limit is 64 KiB")

        layer = self._layer
        with self._lock:
            if this_try:
                event_bytes = this_try.event_bytes + _EVENT_OVERHEAD_BYTES + len(data)
                if event_bytes > _STEP_EVENT_BYTES_MAX:
                    raise PermanentError(f"the events of the step {this_try.name!r} exceed 1 MiB")
                this_try.event_bytes = event_bytes
            elif self.branches.has_ended:
                return

            origin = f'"try":{this_try.id},' if this_try else ""
            layer.add(self._job, f'{{"emit":{{{origin}"data":{layer.attach(data)}}}}}')
            # The caller may block before it awaits anything.
            layer.flush()

    def is_ordered_caller(self) -> bool:
        """No replay has to repeat the order in which a step or a plain thread reads the state."""
        return quiet.owner.get() is self.branches and not current_try.get()

    async def request(self, asked: Sequence[tuple[str, Json]], *, is_ordered: bool) -> Answers:
        """Sends commands, each a name and its fields. Returns their answers in the same order."""
        is_in_step = not is_ordered and current_try.get() is not None
        wait = Wait(dual.branch(), dual.running_loop(), is_in_step=is_in_step)

        with self._lock:
            is_running = is_in_step and self.steps.running and not self._is_stopped
            if self.branches.has_ended and not is_running:
                raise AttemptEnded
            for name, fields in asked:
                request = self.branches.new_request(wait)
                body = request if name == "save" else {"request": request, **fields}
                self._layer.add(self._job, to_command({name: body}))
            if is_ordered:
                self.branches.on_waiting(wait)

        await self.branches.park(wait)
        return sorted(wait.answers, key=lambda answer: answer[0]["request"])

    def change_state(self, changes: Iterable[tuple[str, str, bytes | None]]) -> None:
        """Each change is the name of its command, its key and its data."""
        layer = self._layer
        with self._lock:
            for command, key, data in changes:
                span = "null" if data is None else layer.attach(data)
                layer.add(self._job, f'{{"{command}":{{"key":{quoted(key)},"data":{span}}}}}')

    def call(self, operation: Callable[[], Operation]) -> Any:
        """Returns the outcome to a blocking caller, and a coroutine to any other."""
        if not dual.running_loop():
            return dual.perform(self.one(operation()))
        try:
            made = operation()
        except PermanentError as error:
            return _raising(error)

        coroutine = self.one(made)
        self._coroutines[coroutine] = made
        return coroutine

    def start(self, operation: Operation) -> None:
        """Asks for an entry, which begins when the handler next waits."""
        with self._lock:
            operation.is_eager = True
            branch = dual.branch()
            loop = dual.running_loop()
            self._enter(branch, loop)
            self._claim(operation, branch, loop, self._lock_field())
            if operation.plan:
                self._started.append(operation)

    async def one(self, operation: Operation) -> Any:
        wait = self._wait([operation])
        await self.branches.park(wait)

        [(news, data)] = wait.answers
        [delivery] = news["outcomes"]
        if "failure" in delivery:
            raise self._take_failure(wait, delivery, data)
        return value_of(operation, delivery, data)

    async def all(self, awaited: Iterable[object], return_exceptions: bool) -> list[Any]:
        wait = self._wait(self._operations_of(awaited), keeps_failures=return_exceptions)
        await self.branches.park(wait)
        return self._results(wait, takes_failures=return_exceptions)

    async def first(self, awaited: Iterable[object]) -> Any:
        if not (operations := self._operations_of(awaited)):
            raise PermanentError("`first` needs at least one child, step, signal or sleep")
        wait = self._wait(operations, is_race=True)
        await self.branches.park(wait)

        [value] = self._results(wait)
        [(news, data)] = wait.answers
        [delivery] = news["outcomes"]
        winner = self._operations[delivery["operation"]]
        if winner.kind == "child":
            return value
        return Winner(data_of(winner, delivery, data), winner.name, value)

    def _enter(self, branch: object, loop: asyncio.AbstractEventLoop | None) -> None:
        """Checks that the calling branch may use a workflow method."""
        branches = self.branches
        if branches.has_ended:
            raise AttemptEnded
        if (this_try := current_try.get()) and this_try.steps is self.steps:
            raise PermanentError(
                f"the step {this_try.name!r} calls a workflow method, which a replay would skip;"
                " call it in the handler"
            )

        if self._has_threads:
            self._observe_failures_of(None if loop or branch is self._root else branch)
        if loop:
            quiet.owner.set(branches)
            branches.cancellation.check_branch(branch)
        elif branch is not self._root and not self._has_threads:
            self._has_threads = True
            self._layer.add(self._job, '"threads"')

    def _lock_field(self) -> str:
        lock = self._locks.over_caller()
        return "" if lock is None else f',"lock":{quoted(lock)}'

    def _claim(
        self,
        operation: Operation,
        branch: object,
        loop: asyncio.AbstractEventLoop | None,
        lock_field: str,
    ) -> None:
        name = operation.name
        if operation.kind != "patch" and (check := guard.current.get()):
            check(name)
        if operation.kind not in ("patch", "dependency"):
            if name in self._names:
                raise PermanentError(
                    f"the name {name!r} is used twice in one attempt; in a loop, add the index"
                )
            self._names.add(name)

        operation.number = len(self._operations)
        operation.branch = branch
        operation.loop = loop
        operation.is_compensation = self.branches.cancellation.has_interrupted
        if operation.plan:
            operation.context = contextvars.copy_context()
        self._operations.append(operation)

        entry = operation.entry
        if operation.input is not None:
            entry += self._layer.attach(operation.input) + "}}"
            operation.input = None
        eager = ',"is_eager":true' if operation.is_eager else ""
        ask = f'{{"ask":{{"name":{quoted(name)},"entry":{entry}{eager}{lock_field}}}}}'
        self._layer.add(self._job, ask)

    def _operations_of(self, awaited: Iterable[object]) -> list[Operation]:
        def operation_of(one: object) -> Operation | None:
            if isinstance(one, Handle):
                return one._operation if one._run is self else None
            return self._coroutines.get(one) if inspect.iscoroutine(one) else None

        listed = list(awaited) if isinstance(awaited, Iterable) else [None]
        operations = [operation for one in listed if (operation := operation_of(one))]
        if len(operations) < len(listed):
            advice = "" if dual.running_loop() else "; get those that would block from `job.start`"
            raise PermanentError(
                "expected a list of this job's children, steps, signals and sleeps,"
                f" not {awaited!r:.80}{advice}"
            )
        return operations

    def _wait(
        self, operations: list[Operation], *, is_race: bool = False, keeps_failures: bool = False
    ) -> Wait:
        branch = dual.branch()
        loop = dual.running_loop()
        wait = Wait(branch, loop, operations, is_race)

        with self._lock:
            self._enter(branch, loop)
            fields = self._lock_field()
            numbers = []
            for operation in operations:
                if operation.number is None:
                    self._claim(operation, branch, loop, fields)
                numbers.append(operation.number)
            if branch is not self._root:
                self._watch_if_unattended(branch)

            if is_race:
                fields += ',"is_race":true'
            if keeps_failures:
                fields += ',"keeps_failures":true'
            request = self.branches.new_request(wait)
            command = f'{{"wait":{{"request":{request},"operations":{numbers}{fields}}}}}'
            self._layer.add(self._job, command)
            self.branches.on_waiting(wait)
        return wait

    def _watch_if_unattended(self, branch: object) -> None:
        is_new = branch not in self._unattended
        if is_new and isinstance(branch, asyncio.Task) and not is_attended(branch):
            self._unattended[branch] = TaskWatch(branch)

    def _results(self, wait: Wait, *, takes_failures: bool = False) -> list[Any]:
        [(news, data)] = wait.answers
        deliveries = news["outcomes"]
        failures = [
            self._take_failure(wait, one, data) if "failure" in one else None for one in deliveries
        ]
        for failure in failures:
            if failure and not (takes_failures and isinstance(failure, StepFailed | ChildFailed)):
                raise failure

        return [
            failure or value_of(self._operations[delivery["operation"]], delivery, data)
            for delivery, failure in zip(deliveries, failures, strict=True)
        ]

    def _take_failure(self, wait: Wait, delivery: Json, data: bytes) -> BaseException:
        operation = self._operations[delivery["operation"]]
        if error := operation.error:
            with self._lock:
                self.branches.failures.on_raised_again(operation)
            return error

        error = operation.error = failure_of(operation, delivery, data)
        if wait.branch is not self._root and not delivery.get("is_recorded"):
            with self._lock:
                self.branches.failures.on_raised(wait.branch, operation)
        return error

    # The end of the handler.

    async def finish(self, outcome: bytes | BaseException) -> bytes | BaseException:
        """Deals with all that the handler has left behind, which may fail it after all."""
        has_succeeded = isinstance(outcome, bytes)
        try:
            if has_succeeded and dual.running_loop():
                # A task that the handler has only just created gets to ask for its step.
                await asyncio.sleep(0)
            if has_succeeded:
                self._refuse_unstarted()
            if has_succeeded and (self._started or self._unattended):
                await self._await_started_steps()
            if self.is_cancelling and dual.running_loop():
                await self._let_branches_compensate(has_succeeded=has_succeeded)
            if has_succeeded and self.state:
                await self.state._send_changes(is_ordered=False)
        except BaseException as error:  # noqa: BLE001 - any ending fails only the attempt
            outcome = error

        # Python would call those that `all` or `first` took never awaited.
        for coroutine, operation in list(self._coroutines.items()):
            if operation.number is not None and _is_unstarted(coroutine):
                coroutine.close()
        return outcome

    def _fail(self, error: BaseException) -> None:
        with self._lock:
            if not self.branches.has_ended:
                raised = _failure.of_handler(error, None)
                self._layer.add(self._job, to_command({"fail": raised}))
                self.branches.close()
                self._layer.commit()

    def _refuse_unstarted(self) -> None:
        """Completing the task would report a success for a step that lacks its `await`."""
        for coroutine, step in list(self._coroutines.items()):
            is_lost = step.number is None and step.kind in ("step", "send")
            if is_lost and _is_unstarted(coroutine) and not self.is_cancelling:
                coroutine.close()
                reason = f"the step {step.name!r} never ran, because the handler did not await it"
                self._fail(PermanentError(reason))

    async def _await_started_steps(self) -> None:
        with self._lock:
            if self.branches.has_ended:
                return
            started = (step for step in self._started if step.is_eager)
            unawaited = list(dict.fromkeys([*started, *self._forgotten()]))

        if unawaited:
            wait = self._wait(unawaited)
            await self.branches.park(wait)
            self._results(wait)

    def _forgotten(self) -> Iterator[Operation]:
        """The steps and children of the tasks that the handler has created, and never looked at."""
        if self.is_cancelling:
            return

        def is_forgotten(branch: object) -> bool:
            return branch in self._unattended and self._unattended[branch].is_forgotten

        yield from (step for step in self.branches.failures.unseen() if is_forgotten(step.branch))
        for wait in self.branches.waits.values():
            if not wait.is_race and is_forgotten(wait.branch):
                yield from (one for one in wait.operations if one.kind in ("step", "send", "child"))

    async def _let_branches_compensate(self, *, has_succeeded: bool) -> None:
        """`gather` raises its first `Cancelled` while the other branches still compensate."""

        def is_awaited(wait: Wait) -> bool:
            has_step = any(one.kind in ("step", "send") for one in wait.operations)
            return has_step or not has_succeeded

        await self.branches.until_quiet(pokes=True)
        while True:
            with self._lock:
                if not any(map(is_awaited, self.branches.waits.values())):
                    return
            await self.branches.until_quiet(pokes=False)


def _is_unstarted(coroutine: Any) -> bool:
    return coroutine.cr_frame is not None and not (coroutine.cr_running or coroutine.cr_suspended)


async def _raising(error: Exception) -> NoReturn:
    raise error
