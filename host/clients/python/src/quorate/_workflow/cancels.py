"""Decides when a graceful cancel interrupts a handler, and which branches are compensating."""

import asyncio
import json
import math
import sys
import time
import weakref
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Any

from .._errors import Cancelled, PermanentError
from .._values import from_inline
from .events import Emitted
from .history import note
from .journal import CANCEL, Addition, Journal
from .link import Json
from .operations import Operation, State, Wait
from .upgrade import OldCancelled, is_old

INTERRUPTED = "$interrupted"
_OVERDUE = "$overdue"
_ABORTED = "$aborted/"
_DOUBT = "$doubt/"
_LAST_WAIT = "$last-wait/"

# The coroutines in which a task waits for other tasks.
_JOINS = {"_wait", "wait_for", "TaskGroup.__aexit__", "TaskGroup._aexit"}


class Cancellation:
    """All methods need the journal's lock."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._request: Json | None = None
        self._checked = time.monotonic()
        # Until then, running steps delay the interruption.
        self.steps_deadline = 0.0
        # The entry at which the handler was interrupted, in this or an earlier attempt.
        self.place: str | None = None
        # A stored journal may record the interruption of one branch, at `place` and nowhere else.
        self._is_single = False
        # That of an earlier attempt's interruption.
        self.recorded_seq: int | None = None
        self.has_interrupted = False
        self.is_stop = False
        # The events of each aborted step, as a JSON array.
        self._aborted: dict[str, bytes] = {}
        self._in_doubt: list[str] = []
        # The latest outcome, if that was a signal or a sleep, and the number of operations by then.
        self._last_wait: tuple[str, int] | None = None
        # The tasks that existed at the interruption, and those of them that it did not reach.
        self._survivors: weakref.WeakSet[asyncio.Task[Any]] | None = None
        self._missed: weakref.WeakSet[asyncio.Task[Any]] | None = None

    def refresh(self) -> None:
        """Call this after each change of the journal."""
        now = time.monotonic()
        if not self._request and (request := self._journal.entry(CANCEL, "cancel")):
            self._request = request
            half = (request.get("due", request["created"]) - request["created"]) / 2e6
            # This machine's clock may be wrong, but the cancel came after the previous read.
            age = time.time() - request["created"] / 1e6
            self.steps_deadline = now - min(max(age, 0), now - self._checked) + half
        self._checked = now

        # A stop may follow a graceful cancel.
        if self._request and (value := self._journal.entries[CANCEL].get("value")):
            self.is_stop = from_inline(value) == b"stop"
        if self.is_stop:
            self.steps_deadline = math.inf

        if self.place is None and (recorded := self._journal.entry(INTERRUPTED, "step")):
            value = from_inline(recorded["value"])
            self.recorded_seq = recorded["seq"]
            self._is_single = not value.endswith(b"\n")
            with suppress(ValueError):
                self.place = str(json.loads(value))

    @property
    def is_requested(self) -> bool:
        return self._request is not None

    @property
    def is_pending(self) -> bool:
        """Whether the handler may begin nothing until it has been interrupted."""
        return self._request is not None and not (self.has_interrupted or self._is_single)

    @property
    def seq(self) -> int:
        assert self._request
        return int(self._request["seq"])

    def on_aborted(self, step: str, events: list[Emitted]) -> None:
        data = self._aborted[step] = b"[" + b",".join(event.data for event in events) + b"]"
        self._journal.add(Addition(_ABORTED + step, "step", {}, data, events=events))

    def missing_events(self, waits: Iterable[Wait]) -> dict[str, Json]:
        """The payloads that `error` needs from the notes of an earlier attempt, by step."""
        steps = (one.name for wait in waits for one in wait.operations if one.plan)
        notes = ((step, self._journal.entries.get(_ABORTED + step)) for step in steps)
        return {step: it["value"] for step, it in notes if it and step not in self._aborted}

    def on_events_loaded(self, events: Iterable[tuple[str, bytes]]) -> None:
        self._aborted.update(events)

    def on_delivered(self, met: list[Operation], asked_count: int) -> None:
        for operation in met:
            operation.was_delivered = True

        if len(met) == 1 and met[0].kind in ("signal", "sleep"):
            self._last_wait = (met[0].name, asked_count)
        elif any(one.kind not in ("read", "patch") for one in met):
            self._last_wait = None

    def is_late(self, operation: Operation) -> bool:
        """Whether an outcome came too late to be delivered before the interruption."""
        if not (self._request and self.is_pending):
            return False
        seq: int = operation.entry.get("seq", 0)
        if operation.kind == "step":
            return self.recorded_seq is not None and seq > self.recorded_seq
        return seq > self.seq

    def interrupts_alone(self, wait: Wait) -> Cancelled | None:
        """Replays the interruption of a single branch, which only a stored journal can have."""
        is_due = self._request and self._is_single and not self.has_interrupted
        if not (is_due and any(one.name == self.place for one in wait.operations)):
            return None
        self.has_interrupted = True
        self._journal.events.move_to(self.seq)
        return self.error()

    def has_reached_place(self, waits: Iterable[Wait]) -> bool:
        names = (operation.name for wait in waits for operation in wait.operations)
        return self.place is None or self.place in names

    def interrupt(self, waits: list[Wait], asked: Collection[Operation]) -> None:
        """Notes that these waits are being interrupted. `asked` is all that the handler has."""
        self.has_interrupted = True
        self._journal.events.keep_emitted()
        self._journal.events.move_to(self.seq)
        self._find_steps_in_doubt(asked)
        if self.place is None:
            self._note_last_wait(list(asked))
            operations = waits[0].operations
            unmet = (
                one for one in operations if one.state is not State.SETTLED or self.is_late(one)
            )
            self.place = next(unmet, operations[0]).name
            # The newline says that every branch was interrupted.
            self._journal.add(
                Addition(INTERRUPTED, "step", {}, f"{json.dumps(self.place)}\n".encode())
            )

        self._survivors = weakref.WeakSet()
        self._missed = weakref.WeakSet()
        reached = {wait.branch for wait in waits}
        for loop in {wait.loop for wait in waits if wait.loop}:
            for task in asyncio.all_tasks(loop):
                self._survivors.add(task)
                if task not in reached and not _awaits_tasks(task):
                    self._missed.add(task)

    def _note_last_wait(self, asked: list[Operation]) -> None:
        """Lets the cluster move the cancel to that wait, if the handler does not compensate here."""
        if not self._last_wait:
            return

        name, asked_count = self._last_wait
        # Without the winner of a race, a replay would get the loser.
        is_alone = all(one.was_delivered for one in asked[:asked_count])
        states = {one.state for one in asked[asked_count:]}
        if is_alone and states and states <= {State.NEW, State.BACKING_OFF}:
            self._journal.add(note(_LAST_WAIT + name, True))

    def _find_steps_in_doubt(self, asked: Iterable[Operation]) -> None:
        entries = self._journal.entries
        steps = {name.removeprefix(_DOUBT) for name in entries if name.startswith(_DOUBT)}

        # A replay has only the notes, so that it gives the same list.
        if self.place is None:
            for operation in asked:
                is_unrecorded = operation.name not in entries and _is_in_doubt(operation)
                if is_unrecorded or self._is_open_child(operation):
                    steps.add(operation.name)
                    self._journal.add(note(_DOUBT + operation.name, True))
        self._in_doubt = sorted(steps)

    def _is_open_child(self, operation: Operation) -> bool:
        """Whether this is a child that has been created, and had not ended at the cancel."""
        if operation.kind != "child" or operation.state is State.NEW:
            return False
        return operation.state is not State.SETTLED or operation.entry.get("seq", 0) > self.seq

    def error(self, wait: Wait | None = None) -> Cancelled:
        entries = self._journal.entries
        is_old_cancel = INTERRUPTED in entries and is_old(entries[INTERRUPTED], entries)
        error_class = OldCancelled if is_old_cancel else Cancelled

        error = error_class(f"the task was cancelled at {self.place!r}")
        error.in_doubt = list(self._in_doubt)
        for operation in wait.operations if wait else ():
            if data := self._aborted.get(operation.name):
                error.events += json.loads(data)
        return error

    def overdue(self, new: str) -> PermanentError | None:
        """The error for a handler that would begin `new` too long after its interruption."""
        if _OVERDUE not in self._journal.entries:
            return None

        error = PermanentError(
            f"the handler went on after its cancel, and would begin {new!r} more than a minute"
            f" later; if it is compensating, run `quorate task retry {self._journal.task}`, and"
            f" otherwise `quorate task cancel {self._journal.task} --grace 0`"
        )
        error._until_retry = True
        return error

    def check_branch(self, branch: object) -> None:
        """Interrupts a task that was busy with something else, such as a semaphore, at the time."""
        if self._missed and isinstance(branch, asyncio.Task) and branch in self._missed:
            self._missed.discard(branch)
            if not _is_handling_cancel():
                raise self.error()

    def was_interrupted(self, branch: object) -> bool:
        return isinstance(branch, asyncio.Task) and branch in (self._survivors or ())


def _is_in_doubt(operation: Operation) -> bool:
    # A failure that is being recorded is the step's outcome.
    has_outcome = operation.state is State.SETTLED and operation.failure is None
    may_have_run = operation.has_begun or operation.may_have_run
    return operation.plan is not None and may_have_run and not has_outcome


def _awaits_tasks(task: asyncio.Task[Any]) -> bool:
    """Such a task learns of the cancel from the tasks that it waits for."""
    waiter = getattr(task, "_fut_waiter", None)
    if isinstance(waiter, asyncio.Task) or hasattr(waiter, "_children"):
        return True

    coroutine: Any = task.get_coro()
    while hasattr(getattr(coroutine, "cr_await", None), "cr_await"):
        coroutine = coroutine.cr_await
    return getattr(coroutine, "__qualname__", "") in _JOINS


def _is_handling_cancel() -> bool:
    error = sys.exception()
    is_group = isinstance(error, BaseExceptionGroup) and error.subgroup(Cancelled)
    return bool(is_group) or isinstance(error, Cancelled)
