"""Compares what a handler asks for with what earlier attempts recorded."""

import json
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Any

from .._errors import PermanentError
from .._values import from_inline
from . import causes
from .journal import Addition, is_early_signal
from .link import Json

RETRY = "$retry/"
_TIMER = "$timer/"
_FAILED = "$failed/"
_PATCH = "$patch/"
_DIVERGED = "$diverged"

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


def note(name: str, value: Any, **fields: Any) -> Addition:
    return Addition(name, "step", fields, json.dumps(value).encode())


def failure_note(step: str, tries: int, error: str) -> Addition:
    """Tells `task why` that a step has failed `tries` times in this attempt."""
    return Addition(f"{_FAILED}{tries}/{step}", "step", {}, error.encode())


class History:
    """`checked_waits` are the kinds of entries, beside steps and children, that no replay may skip."""

    def __init__(self, entries: Iterable[Json] = (), checked_waits: Collection[str] = ()) -> None:
        self._notes: dict[str, Json] = {}
        # The steps and children that this attempt has not asked for.
        self._unasked: dict[str, None] = {}
        # Those, and the signals and sleeps.
        self._ahead: dict[str, None] = {}
        # The checked waits that this attempt has not asked for, and their kinds.
        self._waits: dict[str, str] = {}
        # The seconds of the longest recorded step.
        self.longest_step = 0.0
        self._patches: dict[str, int] = {}
        self._tries: dict[str, int] = {}
        self._marks: dict[str, _Mark] = {}

        recorded = {entry["name"]: entry for entry in entries}
        for name, entry in recorded.items():
            if name.startswith("$"):
                self._add_note(entry, recorded)
            elif not (entry["kind"] == "dependency" or is_early_signal(entry)):
                self._add_own(entry, checked_waits)

        self._mark_count = len(self._marks)
        if self._mark_count >= _MARKS_MAX:
            # Any later wait may have followed a native timer, without a mark to say so.
            self._waits.clear()

    def _add_own(self, entry: Json, checked_waits: Collection[str]) -> None:
        name = entry["name"]
        kind = entry["kind"]
        self._ahead[name] = None
        if kind in ("step", "child"):
            self._unasked[name] = None
        if kind in checked_waits:
            self._waits[name] = kind
        if kind == "step":
            self.longest_step = max(self.longest_step, _seconds(entry))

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
        self._unasked.pop(name, None)
        self._marks.pop(name, None)
        self._ahead.pop(name, None)
        self._waits.pop(name, None)

    @property
    def skipped(self) -> str | None:
        """A recorded step or child that the handler has not asked for."""
        return next(iter(self._unasked), None)

    @property
    def skipped_wait(self) -> str | None:
        """A checked signal or sleep that the handler has not asked for."""
        # A branch that a native timer drives may not have got as far as it did before.
        return None if self._marks else next(iter(self._waits), None)

    @property
    def ahead(self) -> str | None:
        """An entry which shows that an earlier attempt got further than this one has."""
        return next(iter(self._ahead), None)

    def tries(self, step: str) -> int:
        return self._tries.get(step, 0)

    def patched(self, name: str) -> tuple[bool, Addition | None]:
        """Returns the answer to one call, and the note that has to record it."""
        number = self._patches.get(name, 0)
        self._patches[name] = number + 1

        key = f"{_PATCH}{number}/{name}"
        if key in self._notes or self._ahead:
            return key in self._notes, None
        return True, Addition(key, "step", {}, b"true", is_required=True)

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
            self._waits.clear()
        self._marks.clear()

    def was_abandoned(self, step: str) -> bool:
        return any(step in mark.abandoned for mark in self._marks.values())

    def missed_timer(self, new: str) -> Diverged | None:
        if not (marked := next(iter(self._marks), None)):
            return None
        return Diverged(
            f"the replay diverged: it would begin {new!r}, but never asked for {marked!r}, which an"
            " earlier attempt began after a timer or other event outside the journal; replace"
            " native timers with `timeout=`, or with `job.sleep` in `job.first`"
        )

    def divergence(self, new: str | None) -> Diverged | None:
        """`new` is the entry that the handler is about to begin."""
        if skipped := self.skipped:
            missing = f"the recorded {skipped!r}"
        elif wait := self.skipped_wait:
            missing = f"the {self._waits[wait]} {wait!r}, which an earlier attempt awaited"
        else:
            return None

        action = f"began {new!r}" if new else "ended"
        divergence = Diverged(
            f"the replay diverged: it {action} without asking for {missing}; guard changed code"
            " with `job.patched`, and move whatever can differ between attempts into a step"
        )
        # The message of a dead letter would be sent again, and its new run would not wait at all.
        divergence._pauses_run = not skipped
        return divergence

    def verdict(self, new: str | None, error: BaseException | None = None) -> Diverged | None:
        """The divergence, if any, of a checked replay, which can go no further, or has ended with `error`."""
        if not (missing := self.skipped or self.ahead):
            return None
        if new:
            return Diverged(
                f"it would begin {new!r} in its past, before it asks for the recorded {missing!r};"
                " guard the change with `job.patched`"
            )
        cause = f", and raises {error!r:.200}" if error else ""
        return Diverged(f"it no longer asks for the recorded {missing!r}{cause}")

    def warning(self, divergence: Diverged) -> Addition | None:
        """The note for `task why`, unless an earlier attempt has written one."""
        return None if _DIVERGED in self._notes else note(_DIVERGED, str(divergence))


def _seconds(step: Json) -> float:
    return float(step.get("settled", step["created"]) - step["created"]) / 1e6
