"""Gives a handler its results one at a time, in an order that every replay can repeat.

Whenever the handler is quiet, the scheduler does the first of these that applies:

1. It delivers the outcome with the lowest position among those that the handler waits for.
2. It interrupts the handler, if a graceful cancel is pending and the handler has not diverged.
3. It begins the entries that the journal lacks, unless the handler has diverged or the worker
   hands the task over.

A first run follows the same rules, so a replay is a run that happens to find more in its journal.
"""

import asyncio
import heapq
import itertools
import logging
import math
import time
from collections.abc import Awaitable, Callable, Collection, Iterable
from concurrent.futures import Future

from .. import _handover, _loops
from .._errors import Cancelled, ChildFailed, PermanentError
from .._retry_later import HandedOver
from .._values import from_inline
from . import dual, locks, quiet, upgrade
from .cancels import Cancellation
from .events import Emitted
from .failures import Failures
from .gate import Gate
from .history import RETRY, Diverged, History, way_forward
from .journal import AttemptEnded, Journal
from .link import BlobUnavailable, Json
from .operations import AT_ONCE, Operation, Position, State, Wait
from .publisher import Publisher
from .settings import Settings
from .steps import Steps
from .suspension import Suspension
from .timers import NativeEvents

log = logging.getLogger("quorate")

# Seconds that a branch which is busy outside a step gets to ask for a recorded entry, before that
# counts as a divergence. A wrong verdict costs more if it stops the task.
_DOUBT = 0.1
_DOUBT_STRICT = 1.0
# A pool's thread is never known to be quiet, and its later items may not even have started.
_DOUBT_THREADS = 10.0


class Replayed(Exception):
    """A checked replay has reached the end of the journal without diverging."""


class Scheduler:
    """Any thread may call the methods, under the journal's lock."""

    def __init__(
        self, journal: Journal, publisher: Publisher, settings: Settings, gate: Gate
    ) -> None:
        self._journal = journal
        self._settings = settings
        self._gate = gate
        self.history = History(journal.task, {}, checks_waits=False)
        self.steps = Steps(journal, publisher, gate)
        self.cancellation = Cancellation(journal)
        self.failures = Failures(journal)
        self.native = NativeEvents()
        self._suspension = Suspension(journal, settings.run_timeout)

        self.has_branches = False
        # The branch in which the handler started.
        self.root: object = None
        self.has_threads = False
        # Whether a thread may be repeating a failed step. Its pool went on to later items then.
        self._may_threads_lag = False
        # Whether this attempt has begun a step, child or wait.
        self.has_begun = False
        self.active_at = time.monotonic()
        # The error that ends the attempt, whatever the handler makes of it.
        self.ending: Exception | Cancelled | None = None
        self.has_ended = False
        # Set while new work is held back. It ends the attempt once the running steps are recorded.
        self._deferral: Exception | None = None
        # A turn that pauses on failure runs even if it was stopped before it started.
        self.needs_journal = settings.is_replay or settings.is_repeat or settings.pauses_from_start
        # Whether an earlier attempt may have got as far as the handler is now.
        self._may_repeat = settings.is_replay or settings.is_repeat

        self._operations: dict[str, Operation] = {}
        # The operations and waits that have yet to be compared with the journal.
        self._unresolved: list[Operation] = []
        self._arrived: list[Wait] = []
        self._waits: dict[Wait, int] = {}
        self._numbers = itertools.count()
        self._met: list[tuple[Position, int, Wait]] = []
        # The operations that may have to begin, and those that wait for a native timer first.
        self._new: dict[Operation, None] = {}
        self._withheld: list[Operation] = []
        self._abandoned: list[Operation] = []
        # The steps from `job.start`, which go on although no branch may wait for them.
        self._started: list[Operation] = []
        # What the handler has asked or waited for under a lock, and the name of that lock.
        self._locked: dict[Operation, str] = {}
        self._has_announced = False

        self._loop: asyncio.AbstractEventLoop | None = None
        # The loop to which another thread has posted a poke that has not arrived yet.
        self._posted_to: asyncio.AbstractEventLoop | None = None
        self._is_poked = False
        self._is_advancing = False
        self._is_loaded = False
        self._is_checked = False
        # Whether a request is in flight without which nothing may be delivered.
        self._is_paused = False
        self._is_held = False
        self._alarm = 0.0
        # Resolves whenever the handler is quiet or a step has ended.
        self._changed: Future[None] | None = None
        if journal.is_loaded:  # by the lease, or by a write of events
            self.cancellation.refresh()
        journal.observe(self)

    # The handler's side.

    def add(self, operation: Operation) -> None:
        operation.is_compensation = self.cancellation.has_interrupted
        operation.may_have_run = self._may_repeat
        self.native.on_asked(operation, is_beside_others=bool(self._waits))
        self._unresolved.append(operation)
        if operation.is_eager and operation.kind == "step":
            self._started.append(operation)

    def add_wait(self, wait: Wait) -> None:
        self._waits[wait] = next(self._numbers)
        self._arrived.append(wait)
        for operation in wait.operations:
            operation.waits[wait] = None
            operation.was_awaited = True
        self._loop = wait.loop or self._loop
        self.active_at = time.monotonic()
        self.poke()

    def on_under_lock(self, operations: list[Operation], lock: str) -> None:
        self._locked.update(dict.fromkeys(operations, lock))

    def dismiss_waits(self) -> None:
        """Unwinds the branches that a handler has left behind, such as the losers of a race."""
        for wait in list(self._waits):
            self._end_wait(wait, AttemptEnded())

    def abandon(self, wait: Wait) -> None:
        """The branch has been cancelled."""
        if wait.is_over:
            return
        self._end_wait(wait)
        self.native.on_abandoned(wait)
        self._abandoned += [one for one in wait.operations if one.state is State.RUNNING]

        # A native timer must not take work that was only held back for work that is too slow.
        is_held_back = any(one.state is not State.RUNNING for one in wait.pending)
        if self._deferral and is_held_back and not self.native.is_reacting:
            self.stop(self._deferral)
        self.poke()

    def end(self, error: BaseException | None) -> None:
        """The handler has returned, or has raised `error`."""
        # A timeout is the handler's own way to be rid of a step.
        self._release_abandoned(for_failure=not isinstance(error, TimeoutError | None))
        if error is None:
            self.steps.give_up_unwanted()
        self._close()

    def unspawned(self) -> list[Operation]:
        """The children that have to be created although no branch waits for them."""
        if self._journal.is_loaded or not self.needs_journal:
            self._resolve()
        asked = (*self._new, *self._unresolved)
        return [
            one for one in asked if one.kind == "child" and one.is_eager and one.state is State.NEW
        ]

    def unawaited_children(self) -> list[Operation]:
        """The attached children that have not succeeded, and for which no branch has waited."""
        entries = self._journal.entries

        def is_due(child: Operation) -> bool:
            has_succeeded = child.state is State.SETTLED and not child.has_failed
            is_old = child.name in entries and upgrade.is_old(entries[child.name], entries)
            return not (child.was_awaited or has_succeeded or is_old)

        return [one for one in self._operations.values() if one.is_attached_child and is_due(one)]

    def unawaited(self) -> list[Operation]:
        """The started steps that have not succeeded, and that the handler has not dealt with."""
        self._started = [
            one
            for one in self._started
            if one.is_eager and (one.state is not State.SETTLED or one.has_failed)
        ]
        return list(self._started)

    def changed(self) -> Future[None]:
        self._changed = self._changed or _loops.promise()
        return self._changed

    # The state, for `Suspension` and `Run`.

    @property
    def waits(self) -> Collection[Wait]:
        return self._waits

    @property
    def is_quiet(self) -> bool:
        return not self._is_poked

    def is_blocked(self) -> bool:
        is_busy = self._is_poked or self._is_paused or self._is_held or self.steps.are_running
        has_work = self._met or self._arrived or any(one.is_wanted for one in self._new)
        return bool(self._waits) and not (is_busy or has_work or self.cancellation.is_pending)

    def keep_failures(self) -> None:
        # Each wake-up for one step's next try would start another step's retries over, without end.
        backs_off = any(one.state is State.BACKING_OFF for one in self._operations.values())
        if not self.has_threads:
            self.failures.keep_all(even_unseen=backs_off)
        self.failures.keep_undelivered(even_unseen=backs_off)
        self.failures.note_unrecorded()

    # The side of the steps and the journal.

    @property
    def has_interrupted(self) -> bool:
        return self.cancellation.has_interrupted

    def settle(self, operation: Operation) -> None:
        operation.state = State.SETTLED
        self.failures.on_settled(operation)
        for wait in operation.waits:
            if operation in wait.pending and wait.met is None:
                del wait.pending[operation]
                if not (wait.needs_all and wait.pending):
                    self._meet(wait, wait.operations if wait.needs_all else [operation])

    def back_off(self, operation: Operation, timer: str) -> None:
        operation.backoff = timer
        entry = self._journal.entry(timer, "sleep")
        if entry and "settled" not in entry:
            operation.state = State.BACKING_OFF
        else:
            self.renew(operation)

    def renew(self, operation: Operation) -> None:
        operation.state = State.NEW
        self._new[operation] = None

    def on_aborted(self, operation: Operation, events: list[Emitted]) -> None:
        self.cancellation.on_aborted(operation.name, events)
        self.renew(operation)
        self._journal.start(self._journal.flush)
        self._notify()

    def stop(self, error: Exception | Cancelled) -> None:
        """Unwinds the handler as a suspension does, so that it cannot take this for a failure."""
        # Any other ending could let a step whose effect is unrecorded run again.
        overrides = isinstance(error, PermanentError) and error._until_retry
        if (overrides or not self.ending) and not self._journal.is_stopped:
            self.ending = error
            self._journal.events.seal(has_failed=True)
            self._close()

    def on_steps_changed(self) -> None:
        self._notify()
        self.poke()

    def on_merged(self, entries: list[Json]) -> None:
        self.cancellation.refresh()
        for entry in entries:
            name = entry["name"]
            step = name.split("/", 2)[-1] if name.startswith(RETRY) else name
            if not ("settled" in entry and (operation := self._operations.get(step))):
                continue
            if operation.state is State.BACKING_OFF and operation.backoff == name:
                self.renew(operation)
            elif step == name and entry["kind"] == operation.kind:
                self._take(operation, entry)
        if self.cancellation.is_pending:
            self.steps.abort_interruptible()
        if entries:
            self.poke()

    def on_deferred(self) -> None:
        self._deferral = self._journal.deferral
        self.poke()

    def is_between_steps(self) -> bool:
        return not self.steps.are_running

    def has_executing_step(self) -> bool:
        return self.steps.are_executing

    def on_stopped(self) -> None:
        self._close()
        self.steps.cancel_all()

    def _close(self) -> None:
        self.has_ended = True
        self.steps.drain()
        self.dismiss_waits()
        self._notify()

    def _notify(self) -> None:
        if changed := self._changed:
            self._changed = None
            changed.set_result(None)

    # The order.

    def poke(self) -> None:
        """Goes on once the handler is quiet."""
        loop = self._loop
        if self.has_ended:
            return
        if not (loop and loop.is_running()):
            return self._advance_now()

        self._is_poked = True
        if loop is dual.running_loop():
            quiet.when_quiet(self._journal, self._on_quiet)
        elif loop is not self._posted_to:
            self._posted_to = loop
            _handover.post(loop, self._on_posted_poke)

    def _on_posted_poke(self) -> None:
        self._posted_to = None
        quiet.when_quiet(self._journal, self._on_quiet)

    def _on_quiet(self) -> None:
        with self._journal.lock:
            self._advance()

    def _advance_now(self) -> None:
        """Threads are never known to be quiet. A poke during `_advance` repeats it afterwards."""
        self._is_poked = True
        if self._is_advancing:
            return
        self._is_advancing = True
        try:
            while self._is_poked:
                self._advance()
        finally:
            self._is_advancing = False

    def _advance(self) -> None:
        self._is_poked = self._is_held = False
        self._notify()
        self._release_abandoned(for_failure=self.native.follows_failure)
        if self._is_paused or self._suspension.is_in_flight or self.has_ended:
            return
        if self._journal.deferral and not self.steps.are_running:
            return self.stop(self._journal.deferral)
        if not self._waits:
            return self.native.on_quiet()
        if self.needs_journal and not self._journal.is_loaded:
            return self._pause_for(self._journal.start(self._journal.read))

        if self._unresolved or self._arrived or not self._is_loaded:
            self._resolve()
        if self._deliver() or not self._waits:
            return

        self.native.on_quiet()
        if self.cancellation.is_pending:
            self._interrupt()
        elif self.check_locks() and self._may_begin():
            self._begin()
        if not (self.has_ended or self._settings.is_check):
            self._suspension.watch(self)

    def _pause_for(self, request: Future[object]) -> None:
        def resume(_: object) -> None:
            with self._journal.lock:
                self._is_paused = False
                self.poke()

        self._is_paused = True
        request.add_done_callback(resume)

    def _holds_until(self, deadline: float) -> bool:
        """Returns whether the deadline lies ahead. If so, the scheduler goes on then."""
        seconds = deadline - time.monotonic()
        if seconds <= 0:
            return False

        async def ring() -> None:
            await asyncio.sleep(seconds)
            with self._journal.lock:
                self._alarm = 0
                self.poke()

        if deadline < math.inf and not 0 < self._alarm <= deadline:
            self._alarm = deadline
            self._journal.start(ring)
        self._is_held = True
        return True

    def _release_abandoned(self, *, for_failure: bool) -> None:
        for operation in self._abandoned:
            if not operation.is_wanted:
                self.steps.abandon(operation, for_failure=for_failure)
        self._abandoned.clear()

    def _resolve(self) -> None:
        """Looks up what the handler has asked for since it was last quiet."""
        if not self._is_loaded:
            self._is_loaded = True
            self.history = History(
                self._journal.task, self._journal.entries, checks_waits=self._settings.is_strict
            )
            self._gate.on_step(self.history.longest_step)

        unresolved = self._unresolved
        self._unresolved = []
        for operation in unresolved:
            self._look_up(operation)
        for operation in unresolved:
            if operation.kind == "patch":
                self._answer_patch(operation)

        for wait in self._arrived:
            if not wait.is_over:
                self._register(wait)
        self._arrived.clear()

    def _look_up(self, operation: Operation) -> None:
        name = operation.name
        if operation.kind == "patch":
            return
        try:
            entry = self._journal.entry(name, operation.kind)
            if operation.kind == "dependency" and not (entry and "value" in entry):
                advice = "list it in the task's `after`"
                raise PermanentError(f"the task has no completed dependency {name!r}; {advice}")
        except PermanentError as error:
            if operation.kind != "dependency":
                error.args = (f"{error}; {way_forward(self._journal.task, name)}",)
            operation.error = error
            operation.state = State.SETTLED
            return self.stop(error) if operation.kind == "child" else None

        self._operations[name] = operation
        self.history.on_asked(name)
        if not entry and self._is_thread(operation):
            # Release 0.1.0 left no note of a failed step.
            is_upgraded = upgrade.has_old_entries(self._journal.entries)
            self._may_threads_lag |= is_upgraded or self.history.was_tried(name)
        self.native.on_looked_up(operation, None if entry else self.history)
        if entry and operation.kind == "step" and self.history.was_abandoned(name):
            self._withheld.append(operation)
            operation.state = State.PENDING
        elif entry:
            operation.state = State.PENDING
            if "settled" in entry:
                self._take(operation, entry)
            elif "due" in entry:
                operation.start_timer((entry["due"] - entry["created"]) / 1000)
        elif operation.plan and (tries := self.history.tries(name)):
            operation.tries = tries
            self.back_off(operation, f"{RETRY}{tries - 1}/{name}")
        else:
            self.renew(operation)

    def _answer_patch(self, operation: Operation) -> None:
        is_true, record = self.history.patched(operation.name)
        if record:
            self.failures.keep_all()
            self._journal.add(record)
        operation.entry = {"value": {"text": "true" if is_true else "false"}}
        operation.state = State.SETTLED

    def _take(self, operation: Operation, entry: Json) -> None:
        if operation.state is not State.SETTLED:
            operation.take_entry(entry)
            self._new.pop(operation, None)
            self.settle(operation)

    def _register(self, wait: Wait) -> None:
        if error := self.cancellation.interrupts_alone(wait):
            wait.error = error
            return self._meet(wait, [])

        settled = []
        for operation in wait.operations:
            if operation.state is State.SETTLED:
                settled.append(operation)
            else:
                wait.pending[operation] = None
            if operation.state is State.NEW:
                self._new[operation] = None

        if not wait.needs_all and settled:
            self._meet(wait, [min(settled, key=lambda operation: operation.position)])
        elif not wait.pending:
            self._meet(wait, wait.operations)

    def _meet(self, wait: Wait, operations: list[Operation]) -> None:
        wait.met = operations
        position = max((operation.position for operation in operations), default=AT_ONCE)
        heapq.heappush(self._met, (position, self._waits[wait], wait))

    def _deliver(self) -> bool:
        """Returns whether the handler has to become quiet again before anything else happens."""
        while self._met:
            wait = self._met[0][2]
            met = wait.met or []
            if wait.is_over or any(map(self.cancellation.is_late, met)):
                heapq.heappop(self._met)
                continue
            if not self._has_values(wait, met):
                return True

            heapq.heappop(self._met)
            for operation in wait.operations:
                operation.is_eager &= operation.kind == "child"
            self.failures.on_delivered(wait.branch, met)
            self.cancellation.on_delivered(met, len(self._operations))
            self._move_past(met)
            # A read is no result: the handler still reacts to whatever came before it.
            if not (met and met[0].kind == "read"):
                self.native.on_delivered(is_failure=any(one.has_failed for one in met))
            self._end_wait(wait, wait.error)
            if wait.loop:
                self.poke()
                return True
        return False

    def _move_past(self, met: list[Operation]) -> None:
        for operation in met:
            self._may_repeat &= not operation.has_begun
            # A step's failure has a `seq` only in a replay, where the place must be the same.
            if not (operation.kind == "step" and operation.has_failed):
                self._journal.events.move_to(operation.entry.get("seq", 0))

    def _has_values(self, wait: Wait, met: list[Operation]) -> bool:
        """Fetches blobs and state. Later outcomes must not overtake them meanwhile."""
        if wait.values is not None:
            return True
        if len(met) == 1 and (value := met[0].inline_value) is not None:
            wait.values = [value]
            return True

        is_needed = wait.takes_failures or not any(one.has_failed for one in met)
        entries = [one.entry if is_needed and not one.has_failed else {} for one in met]
        payloads = [entry.get("value", {"text": ""}) for entry in entries]
        reads = [one.fetch for one in met if one.fetch]
        if not (reads or any("blob" in payload for payload in payloads)):
            wait.values = [from_inline(payload) for payload in payloads]
            return True

        async def fetch() -> None:
            for read in reads:
                await read()
            wait.values = await self._journal.values(payloads)

        self._pause_for_fetch(fetch)
        return False

    def _has_aborted_events(self, waits: list[Wait]) -> bool:
        if not (payloads := self.cancellation.missing_events(waits)):
            return True

        async def fetch() -> None:
            values = await self._journal.values(list(payloads.values()))
            with self._journal.lock:
                self.cancellation.on_events_loaded(zip(payloads, values, strict=True))

        self._pause_for_fetch(fetch)
        return False

    def _pause_for_fetch(self, fetch: Callable[[], Awaitable[None]]) -> None:
        async def try_fetch() -> None:
            try:
                await fetch()
            except BlobUnavailable as outage:
                with self._journal.lock:
                    self.stop(outage)

        self._pause_for(self._journal.start(try_fetch))

    def _end_wait(self, wait: Wait, error: BaseException | None = None) -> None:
        del self._waits[wait]
        for operation in wait.operations:
            operation.waits.pop(wait, None)
        wait.is_over = True
        wait.error = error
        self.active_at = time.monotonic()
        wait.wake()

    def _interrupt(self) -> None:
        waits = list(self._waits)
        if self.steps.are_running:
            states = ({one.state for one in wait.pending} for wait in waits)
            is_any_idle = any(pending != {State.RUNNING} for pending in states)
            if self.steps.are_recording or not is_any_idle:
                return
            if self._holds_until(self.cancellation.steps_deadline):
                return
        has_reached_place = self.cancellation.has_reached_place(waits)
        is_repeat = has_reached_place and self.cancellation.place is not None
        if not (is_repeat or self._may_interrupt()):
            return
        if not has_reached_place:
            if self._holds_until(self.active_at + _DOUBT_STRICT):
                return
        elif self.has_threads and self._holds_until(self.active_at + _DOUBT):
            return
        if not self._has_aborted_events(waits):
            return

        self.failures.keep_all(even_unseen=True)
        self.cancellation.interrupt(waits, self._operations.values())
        for operation in self._started:
            operation.is_eager = False
        for operation in self._new:
            operation.is_eager = False
            if operation.kind == "child":
                operation.error = ChildFailed._of(
                    operation.name, "", "it was cancelled", is_permanent=False
                )
                operation.state = State.SETTLED
        self._new.clear()
        self._locked.clear()

        self.native.on_delivered(is_failure=True, is_interruption=True)
        for wait in waits:
            self._abandoned += [one for one in wait.pending if one.state is State.RUNNING]
            self._end_wait(wait, self.cancellation.error(wait))
        self.poke()

    def _may_interrupt(self) -> bool:
        """A handler that is behind its journal may not have reached the code that compensates."""
        skipped = self.history.skipped_before(self.cancellation.recorded_seq)
        if not (skipped and self._settings.is_strict) or self._are_threads_behind():
            return True

        delay = max(self.history.timer_hold or 0, self._doubt)
        if self._holds_until(self.active_at + delay) or self._release_withheld():
            return False
        return self._diverge(self.history.diverged("met its cancel", skipped), is_fatal=True)

    def _may_begin(self) -> bool:
        """Holds new work back, or stops the attempt, if the handler has left the journal's path."""
        self._new = {one: None for one in self._new if one.is_wanted and one.state is State.NEW}
        new = next((operation.name for operation in self._new), None)

        if (hold := self.history.timer_hold) is not None:
            if self._holds_until(self.active_at + hold):
                return False
            if self._release_withheld():
                return False
            if new and not self._passes_marks(new):
                return False

        if self._settings.is_check:
            if self.history.ahead and self._holds_until(self.active_at + _DOUBT_STRICT):
                return False
            self.stop(self.history.verdict(new) or Replayed())
            return False
        if new and not self._is_checked and self.history.skipped and not self._are_threads_behind():
            return not self._holds_until(self.active_at + self._doubt) and self.check_path(new)
        return new is not None

    @property
    def _doubt(self) -> float:
        if not self._settings.is_strict:
            return _DOUBT
        return _DOUBT_THREADS if self.has_threads else _DOUBT_STRICT

    def _is_thread(self, operation: Operation) -> bool:
        return not operation.loop and operation.branch is not self.root

    def _are_threads_behind(self) -> bool:
        """Whether the recorded entries may belong to items for which a pool has no thread yet."""
        return self._may_threads_lag and any(
            not wait.loop and wait.branch is not self.root for wait in self._waits
        )

    def check_locks(self) -> bool:
        """Stops the attempt if it would begin or wait under a lock. Recorded outcomes may replay."""
        for operation, lock in self._locked.items():
            if operation.kind != "patch" and operation.state is not State.SETTLED:
                self.refuse(locks.refusal(operation.kind, operation.name, lock))
                return False
        self._locked.clear()
        return True

    def refuse(self, error: PermanentError) -> None:
        """Stops the attempt for a fault of its code, even before the run's first step."""
        error._pauses_run = self._settings.pauses
        self.stop(error)

    def _passes_marks(self, new: str) -> bool:
        # Work that also follows events outside the journal may only have changed its order.
        if self.native.has_begun_work:
            self.history.forget_marks()
        return self._diverge(self.history.missed_timer(new), is_fatal=True)

    def _release_withheld(self) -> bool:
        withheld = self._withheld
        self._withheld = []
        for operation in withheld:
            self._take(operation, self._journal.entries[operation.name])
        if withheld:
            self.poke()
        return bool(withheld)

    def check_path(self, new: str | None) -> bool:
        """Returns whether the handler may begin `new`, or end."""
        if new and not self._passes_marks(new):
            return False
        if self._is_checked or not self._is_loaded:
            return True
        self._is_checked = True
        return self._diverge(self.history.divergence(new), is_fatal=self._settings.is_strict)

    def _diverge(self, divergence: Diverged | None, *, is_fatal: bool) -> bool:
        if divergence and is_fatal:
            # Failing would skip the compensation, which a worker with other code may yet run.
            # During a cancel, the cluster defers a run that pauses, or ends it at a stop.
            divergence._pauses_run |= self.cancellation.is_requested and not self._settings.is_check
            self.stop(divergence)
            return False
        if divergence and (warning := self.history.warning(divergence)):
            log.warning("task %s: %s", self._journal.task, divergence)
            self._journal.add(warning)
        return True

    def _begin(self) -> None:
        if any(operation.loop for operation in self._new):
            self.failures.keep_all()
        self.failures.note_unrecorded()

        self._deferral = self._deferral or self.overdue(self._new)
        if any(operation.kind == "step" for operation in self._new) and self._gate.is_closed():
            self._deferral = self._deferral or HandedOver()
        if self._deferral:
            # Unwinding the handler any earlier could close resources that the running steps use.
            return None if self.steps.are_running else self.stop(self._deferral)

        staged = [operation for operation in self._new if operation.addition]
        for operation in staged:
            self.stage(operation)
        self._new = {one: None for one in self._new if one.state is State.NEW}

        self._announce_first_steps()

        # A step's side effect may depend on the children and decisions before it.
        if (self._new and self._journal.holds_up_steps) or any(map(self._is_urgent, staged)):
            return self._pause_for(self._journal.start(self._journal.flush))
        for operation in self._new:
            self.steps.start(operation, self)
        self._new.clear()
        self.has_begun = True

    def overdue(self, operations: Iterable[Operation]) -> PermanentError | None:
        """Another try of a step is no further work, so a failing compensation goes on."""
        for operation in operations:
            if not (operation.tries or self.history.was_tried(operation.name)):
                return self.cancellation.overdue(operation.name)
        return None

    def _announce_first_steps(self) -> None:
        """A cancel takes a run with an empty journal for a plain task, and compensates nothing."""
        if self._has_announced or not (self._new and self._settings.steps_may_block):
            return

        self._has_announced = True
        if not self._journal.has_begun:
            for operation in self._new:
                self.steps.note_running(operation, 0, precedes_steps=True)

    def _is_urgent(self, operation: Operation) -> bool:
        """Whether an entry must not wait for the write that suspends the task."""
        # A session refuses a signal until the entry exists.
        if operation.kind == "signal" and self._settings.turn:
            return not self._suspension.writes_soon(self)
        return operation.is_send

    def stage(self, operation: Operation) -> None:
        """Adds the entry of a child or a wait to the next write."""
        assert operation.addition
        if operation.mark:
            self._journal.add(operation.mark)
        self._journal.add(operation.addition)
        operation.state = State.PENDING
        operation.has_begun = self.has_begun = True

        fields = operation.addition.fields
        operation.start_timer(fields.get("sleep_ms", fields.get("timeout_ms")))
