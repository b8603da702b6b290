"""Compares what a handler asks for with what earlier attempts recorded."""

import json
import shlex
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Any

from .._errors import PermanentError
from .._values import from_inline
from . import causes
from .journal import RUNNING, TRIED, Addition, is_own
from .link import Json
from .upgrade import is_old

RETRY = "$retry/"
_TIMER = "$timer/"
_FAILED = "$failed/"
_PATCH = "$patch/"
_DIVERGED = "$diverged"

_WAITS = ("signal", "sleep")

# A handler that does much outside its steps would otherwise get a mark for each of them.
_MARKS_MAX = 100


class Diverged(PermanentError):
    """A replay has taken another path than the journal shows."""


@dataclass(frozen=True)
class _Mark:
    """An entry that began without a result having arrived, as after a native timer."""

    waited: float
    # The steps that the handler stopped waiting for at that time.
    abandoned: list[str]


@dataclass(frozen=True, slots=True)
class _Recorded:
    """An entry of the handler, or the note of a step that was tried and has no result."""

    name: str
    # That of the entry, or `tried`.
    kind: str
    seq: int
    # Whether release 0.1.0 may have skipped it and gone on.
    may_be_passed: bool

    def __str__(self) -> str:
        if self.kind in _WAITS:
            return f"the {self.kind} {self.name!r}, which an earlier attempt awaited"
        if self.kind == "tried":
            return f"the step {self.name!r}, which an earlier attempt tried"
        return f"the recorded {self.name!r}"


def way_forward(task: str, name: str) -> str:
    """The advice for a run whose code no longer fits the entry `name`."""
    return f"to go on without it, run `quorate task retry {task} --from {shlex.quote(name)}`"


def note(name: str, value: Any, **fields: Any) -> Addition:
    return Addition(name, "step", fields, json.dumps(value).encode())


def failure_note(step: str, tries: int, error: str) -> Addition:
    """Tells `task why` that a step has failed `tries` times in this attempt."""
    return Addition(f"{_FAILED}{tries}/{step}", "step", {}, error.encode())


class History:
    """With `checks_waits`, a replay may skip a signal or a sleep no more than a step or a child."""

    def __init__(self, task: str, entries: dict[str, Json], *, checks_waits: bool) -> None:
        self._task = task
        self._checks_waits = checks_waits
        self._notes: dict[str, Json] = {}
        # What earlier attempts have begun, and this one has not asked for.
        self._unasked: dict[str, _Recorded] = {}
        self._highest_asked_seq = 0
        # The steps that were tried, and have no result.
        self._tried: set[str] = set()
        # The seconds of the longest recorded step.
        self.longest_step = 0.0
        self._patches: dict[str, int] = {}
        self._tries: dict[str, int] = {}
        self._marks: dict[str, _Mark] = {}

        for name, entry in entries.items():
            if is_own(entry):
                self._add_own(entry, entries)
            elif name.startswith((TRIED, RUNNING)):
                self._add_tried(entry, entries)
        for name, entry in entries.items():
            if name.startswith("$"):
                self._add_note(entry, self._unasked)

        self._mark_count = len(self._marks)
        if self._mark_count >= _MARKS_MAX:
            # Any later wait may have followed a native timer, without a mark to say so.
            self._checks_waits = False

    def _add_own(self, entry: Json, entries: dict[str, Json]) -> None:
        name = entry["name"]
        kind = entry["kind"]
        # Release 0.1.0 skipped a wait without a trace, and left a note for anything else.
        may_be_passed = is_old(entry, entries) and (kind in _WAITS or _DIVERGED in entries)
        self._unasked[name] = _Recorded(name, kind, entry["seq"], may_be_passed)
        if kind == "step":
            self.longest_step = max(self.longest_step, _seconds(entry))

    def _add_tried(self, tried: Json, entries: dict[str, Json]) -> None:
        step = tried["name"].partition("/")[2]
        if not (step in entries and is_own(entries[step])):
            self._unasked[step] = _Recorded(step, "tried", tried["seq"], is_old(tried, entries))
            self._tried.add(step)

    def _add_note(self, entry: Json, recorded: Collection[str]) -> None:
        name = entry["name"]
        self._notes[name] = entry

        number, _, step = name.removeprefix(RETRY).partition("/")
        if name.startswith(RETRY) and number.isdecimal():
            self._tries[step] = max(self._tries.get(step, 0), int(number) + 1)
        elif name.startswith(_TIMER) and name.removeprefix(_TIMER) in recorded:
            facts = causes.parse(from_inline(entry["value"]))
            mark = _Mark(facts.get("waited_ms", 0) / 1000, facts.get("abandoned", []))
            self._marks[name.removeprefix(_TIMER)] = mark

    def on_asked(self, name: str) -> None:
        self._marks.pop(name, None)
        if recorded := self._unasked.pop(name, None):
            self._highest_asked_seq = max(self._highest_asked_seq, recorded.seq)

    def _remaining(self) -> Iterator[_Recorded]:
        for recorded in self._unasked.values():
            if not (recorded.may_be_passed and recorded.seq < self._highest_asked_seq):
                yield recorded

    @property
    def skipped(self) -> _Recorded | None:
        """The first entry that the handler has to ask for before it begins new work."""
        return self.skipped_before(None)

    def skipped_before(self, seq: int | None) -> _Recorded | None:
        # A branch that a native timer drives may not have got as far as it did before.
        checks_waits = self._checks_waits and not self._marks
        checked = (one for one in self._remaining() if checks_waits or one.kind not in _WAITS)
        return next((one for one in checked if seq is None or one.seq < seq), None)

    @property
    def ahead(self) -> _Recorded | None:
        """An entry which shows that an earlier attempt got further than this one has."""
        return next(self._remaining(), None)

    def was_tried(self, step: str) -> bool:
        """Whether an earlier attempt has begun a step, and recorded no result."""
        return step in self._tried

    def tries(self, step: str) -> int:
        return self._tries.get(step, 0)

    def patched(self, name: str) -> tuple[bool, Addition | None]:
        """Returns the answer to one call, and the note that has to record it."""
        number = self._patches.get(name, 0)
        self._patches[name] = number + 1

        key = f"{_PATCH}{number}/{name}"
        if key in self._notes or self.ahead:
            return key in self._notes, None
        return True, Addition(key, "step", {}, b"true")

    def mark(self, name: str, waited: float, abandoned: list[str]) -> Addition | None:
        self._mark_count += 1
        facts = {"waited_ms": round(waited * 1000), "abandoned": abandoned[:32]}
        return note(_TIMER + name, facts) if self._mark_count <= _MARKS_MAX else None

    @property
    def timer_hold(self) -> float | None:
        """The seconds that a native timer may need to begin a marked entry again, if one is left."""
        if not self._marks:
            return None
        return max(1.25 * mark.waited + 1 for mark in self._marks.values())

    def forget_marks(self) -> None:
        if self._marks:
            self._checks_waits = False
        self._marks.clear()

    def was_abandoned(self, step: str) -> bool:
        return any(step in mark.abandoned for mark in self._marks.values())

    def missed_timer(self, new: str) -> Diverged | None:
        if not (marked := next(iter(self._marks), None)):
            return None
        return Diverged(
            f"the replay diverged: it would begin {new!r}, but never asked for {marked!r}, which an"
            " earlier attempt began after a timer or other event outside the journal; replace"
            " native timers with `timeout=`, or with `job.sleep` in `job.first`;"
            f" {way_forward(self._task, marked)}"
        )

    def divergence(self, new: str | None) -> Diverged | None:
        """`new` is the entry that the handler is about to begin."""
        if not (skipped := self.skipped):
            return None

        return self.diverged(f"began {new!r}" if new else "ended", skipped)

    def diverged(self, action: str, skipped: _Recorded) -> Diverged:
        return Diverged(
            f"the replay diverged: it {action} without asking for {skipped}; roll the code back,"
            " guard the change with `job.patched`, or move whatever can differ into a step;"
            f" {way_forward(self._task, skipped.name)}"
        )

    def verdict(self, new: str | None, error: BaseException | None = None) -> Diverged | None:
        """The divergence, if any, of a checked replay, which can go no further, or has ended with `error`."""
        if not (missing := self.ahead):
            return None

        described = missing if missing.kind == "tried" else f"the recorded {missing.name!r}"
        if new:
            return Diverged(
                f"it would begin {new!r} in its past, before it asks for {described};"
                " guard the change with `job.patched`"
            )
        cause = f", and raises {error!r:.200}" if error else ""
        return Diverged(f"it no longer asks for {described}{cause}")

    def warning(self, divergence: Diverged) -> Addition | None:
        """The note for `task why`, unless an earlier attempt has written one."""
        return None if _DIVERGED in self._notes else note(_DIVERGED, str(divergence))


def _seconds(step: Json) -> float:
    return float(step.get("settled", step["created"]) - step["created"]) / 1e6
