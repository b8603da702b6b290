"""The workflow methods of one attempt. They check their arguments, and wait for the scheduler."""

import asyncio
import contextvars
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from typing import Any, NoReturn

from .. import _loops
from .._effects import Changes, Effects
from .._errors import Cancelled, ChildFailed, PermanentError, QuorateError, StepFailed
from .._failure import is_about_input, is_cancel, is_final
from .._turn import current_turn, in_task
from . import dual, guard, quiet, steps
from .events import StepTry
from .gate import Gate, OpenGate
from .history import Diverged
from .journal import AttemptEnded, Journal, is_early_signal
from .link import BlobUnavailable
from .locks import Locks
from .operations import Operation, State, Wait
from .publisher import Publisher
from .results import Handle, Winner, failure_of, value_of
from .saves import Saves
from .scheduler import Replayed, Scheduler
from .settings import Settings
from .state import SessionState, Snapshot, StoredState
from .unobserved import TaskWatch, is_attended


class Run:
    """Any thread or task of the handler may call the methods. See `dual` for their form."""

    def __init__(self, journal: Journal, settings: Settings, gate: Gate | None = None) -> None:
        self._journal = journal
        self._lock = journal.lock
        self.settings = settings
        self.gate = gate or OpenGate()
        journal.gate = self.gate
        # Created by the first workflow method, so that other tasks pay nothing for it.
        self._scheduler: Scheduler | None = None
        # The branch in which the handler started.
        self._root: object = None
        # Whether the handler has returned, and only its children are left to wait for.
        self._has_returned = False
        self._has_ended = False
        self._locks = Locks()
        # The tasks that have used the job while nothing waited for them.
        self._unattended: dict[object, TaskWatch] = {}
        self._names: set[str] = set()
        # The coroutines that the handler has got, which it may pass to `all` or `first`.
        self._coroutines: dict[Coroutine[Any, Any, Any], Operation] = {}

        self._publisher = Publisher(journal)
        if settings.is_replay:
            journal.events.expect_replay()
        journal.events.version = settings.version
        self._saves = Saves(journal)
        # In a checked replay, the place of each event.
        self.event_places: list[int] = []
        self.state: SessionState | None = None
        if turn := settings.turn:
            # A checked replay has no lease, so it cannot ask for the end of a list.
            stored = StoredState(journal, turn.state, reads_tails=not settings.is_check)
            self.state = SessionState(self, stored)
        # Set by `finish`, if anything has to commit with the result.
        self.effects: Effects | None = None
        # Set by `finish`, if another attempt would replay the work instead of repeating it.
        self.is_replayable = False
        # Set by `finish`, if the input does not decode and no attempt has done any work with it.
        self.has_bad_input = False
        # Set by `finish` after a failure, if any attempt has begun a step, child or wait.
        self.has_begun = False

    def enter(self) -> None:
        """Marks the caller as the handler's main branch."""
        self._root = dual.branch()
        quiet.owner.set(self._journal)
        self._locks.enter()
        in_task.set(True)
        current_turn.set(self.settings.turn)

    @property
    def pauses(self) -> bool:
        """Whether a failure pauses the run, instead of making it a dead letter."""
        has_begun = self.has_begun or self._journal.has_begun
        return self.settings.pauses_from_start or (self.settings.pauses and has_begun)

    @property
    def is_cancelling(self) -> bool:
        return bool(self._scheduler and self._scheduler.cancellation.has_interrupted)

    @property
    def is_stopping(self) -> bool:
        """Whether the attempt knows that its turn was stopped."""
        return bool(self._scheduler and self._scheduler.cancellation.is_stop)

    async def was_awaited(self, signal: str) -> bool:
        """Whether the journal has a wait for this signal. That does not count as asking for it."""
        await self.read(None)
        with self._lock:
            entry = self._journal.entries.get(signal)
        return entry is not None and entry["kind"] == "signal" and not is_early_signal(entry)

    async def is_cancel_requested(self) -> bool:
        """For a long step that can stop early."""
        await self._journal.request(lambda: self._journal.read(again=True))
        with self._lock:
            return self._started().cancellation.is_requested

    def defer(self, outage: Exception) -> NoReturn:
        """Whatever the handler then returns or raises, `finish` raises `outage`."""
        with self._lock:
            self._started().stop(outage)
        raise AttemptEnded

    def release(self) -> None:
        """Reports that the lease has ended in the handler's child process."""
        self._journal.release()

    def flush_reports(self) -> None:
        """Blocks until the cluster has the progress and output of the handler's child process."""
        self._journal.start(self._journal.flush_reports).result()

    def close(self) -> None:
        self._journal.close()

    def calling_step(self) -> StepTry | None:
        """The try of a step that the caller is part of. Raises if the caller has no context."""
        if (step := steps.current.get()) and step[0] is self._journal:
            return step[1]
        if quiet.owner.get() is self._journal:
            return None

        # A plain thread may work for the handler, for a running step, or for a try that has ended.
        raise PermanentError(
            "cannot tell which step, if any, this thread belongs to;"
            " start it with `asyncio.to_thread` or `contextvars.copy_context().run`"
        )

    def emit(self, data: bytes) -> None:
        if self.settings.is_check:
            with self._lock:
                if not (self._scheduler and self._scheduler.has_ended):
                    self.event_places.append(self._journal.events.place)
        elif not self._journal.is_stopped:
            self._publisher.emit(data, self.calling_step())

    async def save(self, snapshot: Snapshot) -> None:
        """A save is delivered like a read, whether or not this attempt has to write it."""
        if self.settings.is_check:
            return await self.read(None)

        with self._lock:
            save = self._saves.begin(snapshot)

        async def write() -> None:
            # The handler must not act on a refusal, because a replay may skip this save.
            if refusal := await self._saves.write(save):
                with self._lock:
                    self._started().stop(refusal)

        await self.read(write)

    async def read(self, fetch: Callable[[], Awaitable[None]] | None) -> None:
        """Waits until the caller may read the state, which `fetch` has to load first.

        The scheduler delivers each read, with or without a request. So the order of branches does
        not depend on what this attempt happens to have loaded.
        """
        self._journal.check()
        if quiet.owner.get() is not self._journal or steps.current.get():
            return await self._read_unordered(fetch) if fetch else None

        wait = Wait([Operation("$state", "read", fetch=fetch, state=State.SETTLED)])
        with self._lock:
            scheduler = self._started()
            if self._has_returned or self._has_ended or scheduler.has_ended:
                raise AttemptEnded
            scheduler.has_branches |= wait.branch is not self._root
            wait.operations[0].is_compensation = scheduler.cancellation.has_interrupted
            scheduler.add_wait(wait)
        await self._delivery(scheduler, wait)

    async def _read_unordered(self, fetch: Callable[[], Awaitable[None]]) -> None:
        """For a step or a plain thread, whose order no replay has to repeat."""

        async def try_fetch() -> BlobUnavailable | None:
            try:
                await fetch()
            except BlobUnavailable as outage:
                return outage
            return None

        if outage := await self._journal.request(try_fetch):
            self.defer(outage)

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
            scheduler = self._enter(branch, loop)
            self._claim(scheduler, operation, branch, loop)
            self._note_lock(scheduler, [operation])

    async def one(self, operation: Operation) -> Any:
        wait = await self._wait(Wait([operation]))
        if failure := failure_of(operation):
            raise failure

        assert wait.values is not None
        return value_of(operation, wait.values[0])

    async def all(self, awaited: Iterable[object], return_exceptions: bool) -> list[Any]:
        operations = self._operations_of(awaited)
        return _results(await self._wait(Wait(operations, takes_failures=return_exceptions)))

    async def first(self, awaited: Iterable[object]) -> Any:
        if not (operations := self._operations_of(awaited)):
            raise PermanentError("`first` needs at least one child, step, signal or sleep")
        wait = await self._wait(Wait(operations, needs_all=False))

        [value] = _results(wait)
        assert wait.met and wait.values
        [winner] = wait.met
        return value if winner.kind == "child" else Winner(wait.values[0], winner.name, value)

    async def finish(self, error: BaseException | None) -> None:
        """Records the steps that still run, and what is buffered, after the handler has ended."""
        try:
            await self._finish(error)
        except (Exception, Cancelled) as ending:
            await self._wind_up(ending)
            raise
        else:
            if error:
                await self._wind_up(error)
        finally:
            self._has_ended = True

    async def _finish(self, error: BaseException | None) -> None:
        if error is None and dual.running_loop():
            # A task that the handler has only just created gets to ask for its step.
            await asyncio.sleep(0)

        settings = self.settings
        is_checked = settings.is_check or settings.is_strict or error is not None
        if self._scheduler or self._coroutines or (settings.is_replay and is_checked):
            with self._lock:
                scheduler = self._started()
            await self._finish_journal(scheduler, error)

        if error is None:
            self.effects = await self._collect_effects()
            self.is_replayable = self._journal.has_work
        if self._journal.deferral:
            raise self._journal.deferral

    async def _wind_up(self, error: BaseException) -> None:
        """Stores the notes of failed steps, and the events that are to outlast the failure."""
        journal = self._journal
        scheduler = self._scheduler
        with self._lock:
            self.has_begun = journal.has_begun or bool(scheduler and scheduler.has_begun)
            self.has_bad_input = is_about_input(error) and not self.has_begun
            if self.settings.is_check:
                return

            journal.events.seal(has_failed=True)
            # The events of code that has diverged are no part of this run.
            if (is_final(error) or self.is_stopping) and not isinstance(error, Diverged):
                journal.events.keep_all()
            # A compensation that goes on to raise `Cancelled` has dealt with its failures.
            if scheduler and not is_cancel(error):
                scheduler.failures.note_unrecorded(last=scheduler.failures.behind(error))
            has_unwritten = journal.has_unwritten

        if has_unwritten:
            await dual.result(journal.start(journal.try_last_write, is_awaited=True))

    def leave(self) -> None:
        """Closes the coroutines that `all` or `first` took, which Python would call never awaited."""
        for coroutine, operation in list(self._coroutines.items()):
            if operation.is_claimed and _is_unstarted(coroutine):
                coroutine.close()

    async def _collect_effects(self) -> Effects | None:
        journal = self._journal
        with self._lock:
            journal.events.seal(has_failed=False)

        if journal.events.needs_stored_count:
            await journal.request(journal.number_events)
        if journal.events.has_backlog:
            await journal.request(journal.flush)
        if journal.events.count:
            journal.check()  # a write of events may have been refused

        changes: Changes = {}
        if self.state:
            snapshot = self.state._snapshot()
            if snapshot.unread:
                await journal.request(snapshot.fetch)
            changes = self._saves.unsaved(snapshot.changes())

        with self._lock:
            events = journal.events.for_completion()
        return Effects(changes, events) if changes or events else None

    async def _finish_journal(self, scheduler: Scheduler, error: BaseException | None) -> None:
        # An error that only comes up after the handler has ended.
        late_error: BaseException | None = None
        try:
            if error is None:
                self._refuse_unstarted(scheduler)
                await self._await_started_steps(scheduler)
            await self._let_branches_compensate(scheduler, has_succeeded=error is None)
            if scheduler.needs_journal and not (scheduler.has_ended or self._journal.is_loaded):
                await self._journal.request(self._journal.read)
            with self._lock:
                if not scheduler.has_ended:
                    self._stage_the_rest(scheduler, error)
            if error is None:
                await self._await_children(scheduler)
        except BaseException as failure:  # noqa: BLE001 - raised once the rest is recorded
            error = late_error = failure

        with self._lock:
            self._journal.events.seal(has_failed=error is not None)
            scheduler.end(error)
        await self._until(lambda: not scheduler.steps.are_running)

        try:
            if not self.settings.is_check:
                await self._journal.commit()
        except (PermanentError, QuorateError) as refusal:
            # The handler's error says more than a failure to write.
            if error is None or isinstance(error, AttemptEnded):
                late_error = refusal

        if ending := self._journal.lost_result() or scheduler.ending or late_error:
            raise ending

    def _refuse_unstarted(self, scheduler: Scheduler) -> None:
        """Completing the task would report a success for a step that lacks its `await`."""
        for coroutine, step in list(self._coroutines.items()):
            is_lost = step.kind == "step" and not step.is_claimed and _is_unstarted(coroutine)
            if is_lost and not self.is_cancelling:
                coroutine.close()
                reason = f"the step {step.name!r} never ran, because the handler did not await it"
                with self._lock:
                    scheduler.refuse(PermanentError(reason))

    async def _await_started_steps(self, scheduler: Scheduler) -> None:
        with self._lock:
            if scheduler.has_ended:
                return
            unawaited = list(dict.fromkeys([*scheduler.unawaited(), *self._forgotten(scheduler)]))
        if unawaited:
            _results(await self._wait(Wait(unawaited)))

    def _forgotten(self, scheduler: Scheduler) -> Iterator[Operation]:
        """The steps and children of the tasks that the handler has created, and never looked at."""
        if self.is_cancelling:
            return

        def is_forgotten(branch: object) -> bool:
            return branch in self._unattended and self._unattended[branch].is_forgotten

        yield from (step for step in scheduler.failures.unseen() if is_forgotten(step.branch))
        for wait in scheduler.waits:
            if wait.needs_all and is_forgotten(wait.branch):
                yield from (one for one in wait.operations if one.kind in ("step", "child"))

    async def _await_children(self, scheduler: Scheduler) -> None:
        """Completing the task would cancel the attached children that nobody has awaited."""
        with self._lock:
            if scheduler.has_ended or self.is_cancelling:
                return
            if not (children := scheduler.unawaited_children()):
                return

            self._has_returned = True
            scheduler.dismiss_waits()
            wait = Wait(children)
            scheduler.add_wait(wait)
        await self._delivery(scheduler, wait)

        for failure in map(failure_of, children):
            if isinstance(failure, ChildFailed):
                # The handler has had no chance to deal with it, so even a permanent one pauses.
                failure._ends_run = False
                raise failure

    async def _let_branches_compensate(self, scheduler: Scheduler, *, has_succeeded: bool) -> None:
        """`gather` raises its first `Cancelled` while the other branches still compensate."""

        def is_awaited(operation: Operation) -> bool:
            return not has_succeeded or operation.kind == "step"

        def is_done() -> bool:
            operations = (one for wait in scheduler.waits for one in wait.operations)
            return scheduler.has_ended or (
                scheduler.is_quiet and not any(map(is_awaited, operations))
            )

        if scheduler.cancellation.has_interrupted and dual.running_loop():
            with self._lock:
                scheduler.poke()
            await self._until(is_done)

    def _stage_the_rest(self, scheduler: Scheduler, error: BaseException | None) -> None:
        children = scheduler.unspawned()
        if self.settings.is_check:
            return scheduler.stop(scheduler.history.verdict(None, error) or Replayed())
        if children and scheduler.cancellation.is_pending:
            # Completing the task would report a success although these children never existed.
            cancelled = Cancelled(f"the task was cancelled at {children[0].name!r}")
            return scheduler.stop(cancelled) if error is None else None
        if (children or error is None) and not scheduler.check_path(
            children[0].name if children else None
        ):
            return
        if children and not scheduler.check_locks():
            return
        if overdue := scheduler.overdue(children):
            return scheduler.stop(overdue)

        branches = [child.branch for child in children]
        if error is None or any(
            it is self._root or scheduler.failures.has_raised_in(it) for it in branches
        ):
            scheduler.failures.keep_all()
        for child in children:
            scheduler.stage(child)

    async def _until(self, condition: Callable[[], bool]) -> None:
        while True:
            with self._lock:
                if self._journal.is_stopped or condition():
                    return
                changed = self._started().changed()
            await dual.result(changed)

    def _started(self) -> Scheduler:
        self._scheduler = self._scheduler or Scheduler(
            self._journal, self._publisher, self.settings, self.gate
        )
        return self._scheduler

    def _enter(self, branch: object, loop: asyncio.AbstractEventLoop | None) -> Scheduler:
        """Checks that the calling branch may use a workflow method."""
        scheduler = self._started()
        self._journal.check()
        if self._has_returned or self._has_ended or scheduler.has_ended:
            raise AttemptEnded
        if (step := steps.current.get()) and step[0] is self._journal:
            raise PermanentError(
                f"the step {step[1].name!r} calls a workflow method, which a replay would skip;"
                " call it in the handler"
            )

        scheduler.root = self._root
        scheduler.has_branches |= branch is not self._root
        if loop:
            quiet.owner.set(self._journal)
            scheduler.cancellation.check_branch(branch)
        elif branch is self._root:
            # A thread that goes on has caught its failures, and the main one those of all.
            scheduler.failures.keep_all()
        else:
            scheduler.has_threads = True
            scheduler.failures.keep_those_of(branch)
        return scheduler

    def _claim(
        self,
        scheduler: Scheduler,
        operation: Operation,
        branch: object,
        loop: asyncio.AbstractEventLoop | None,
    ) -> None:
        if operation.is_claimed:
            return
        if operation.kind != "patch" and (check := guard.current.get()):
            check(operation.name)

        if operation.kind == "dependency":
            scheduler.needs_journal = True
        elif operation.kind != "patch":
            if operation.name in self._names:
                raise PermanentError(
                    f"the name {operation.name!r} is used twice in one attempt;"
                    " in a loop, add the index"
                )
            self._names.add(operation.name)

        operation.is_claimed = True
        operation.branch = branch
        operation.loop = loop
        if operation.plan:
            operation.context = contextvars.copy_context()
        scheduler.add(operation)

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

    async def _wait(self, wait: Wait) -> Wait:
        with self._lock:
            scheduler = self._enter(wait.branch, wait.loop)
            for operation in wait.operations:
                self._claim(scheduler, operation, wait.branch, wait.loop)
            self._note_lock(scheduler, wait.operations)
            self._watch_if_unattended(wait.branch)
            scheduler.add_wait(wait)
        return await self._delivery(scheduler, wait)

    def _note_lock(self, scheduler: Scheduler, operations: list[Operation]) -> None:
        if lock := self._locks.over_caller():
            scheduler.on_under_lock(operations, lock)

    def _watch_if_unattended(self, branch: object) -> None:
        is_new = branch is not self._root and branch not in self._unattended
        if is_new and isinstance(branch, asyncio.Task) and not is_attended(branch):
            self._unattended[branch] = TaskWatch(branch)

    async def _delivery(self, scheduler: Scheduler, wait: Wait) -> Wait:
        try:
            while not await self._park(scheduler, wait):
                pass
        except BaseException:
            with self._lock:
                scheduler.abandon(wait)
            raise

        if isinstance(wait.error, AttemptEnded):
            self._journal.check()
        if wait.error:
            raise wait.error
        return wait

    async def _park(self, scheduler: Scheduler, wait: Wait) -> bool:
        """Returns whether the wait is over."""
        with self._lock:
            step = wait.to_run
            wait.to_run = None
            if wait.is_over and not step:
                return True
            woken = wait.woken = wait.loop.create_future() if wait.loop else _loops.promise()

        if step:
            await scheduler.steps.execute(step)
        elif not isinstance(woken, asyncio.Future):
            woken.result()
        else:
            try:
                await woken
            except asyncio.CancelledError:
                with self._lock:
                    if not _is_shielded(scheduler, wait):
                        raise
        with self._lock:
            return wait.is_over and not wait.to_run


def _is_shielded(scheduler: Scheduler, wait: Wait) -> bool:
    """A task group must not cancel a compensation because a sibling has raised `Cancelled`."""
    native = scheduler.native
    is_interrupted = native.follows_interruption or scheduler.cancellation.was_interrupted(
        wait.branch
    )
    is_compensation = all(operation.is_compensation for operation in wait.operations)
    return is_compensation and is_interrupted and native.is_reacting and not scheduler.has_ended


def _is_unstarted(coroutine: Any) -> bool:
    return inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED


async def _raising(error: Exception) -> NoReturn:
    raise error


def _results(wait: Wait) -> list[Any]:
    assert wait.met is not None and wait.values is not None
    failures = [failure_of(operation) for operation in wait.met]
    for failure in failures:
        if failure and not (wait.takes_failures and isinstance(failure, StepFailed | ChildFailed)):
            raise failure

    outcomes = zip(wait.met, wait.values, failures, strict=True)
    return [failure or value_of(operation, data) for operation, data, failure in outcomes]
