"""Checks a turn that went through deploys: its decisions, its pauses and its end."""

import itertools
import re
from collections import Counter
from collections.abc import Iterator

from .checks import (
    OBSERVATIONS,
    binding_observations,
    changed_minds,
    first_of_each,
    replay_checks,
)
from .event_checks import event_checks
from .plans import CHANGED
from .save_checks import save_checks
from .stop_checks import INTERRUPTED, stop_checks
from .turns import Turn

STEP_FAILURE = re.compile(r"@\d")
CHILD_FAILURE = re.compile(r"drawn to fail")
BUG = re.compile(r"drawn bug")
CANCEL = re.compile(r"cancelled|stopped")
FAILED_NOTE = re.compile(r"\$failed/\d+/(.+)")
RUNNING_NOTE = re.compile(r"\$running/(.+)")
KIND_CLASH = re.compile(r"journal, not a ")


def turn_violations(turn: Turn) -> list[str]:
    # The journal, the state and the events of a running turn were read at different times.
    if not turn.task.get("finished"):
        task = turn.task
        return [f"did not end: it is {task['state']}, after {task.get('error')!r:.200}"]

    return first_of_each(
        changed_decisions(turn),
        acts_off_the_path(turn),
        *replay_checks(turn),
        *stop_checks(turn),
        *save_checks(turn),
        *event_checks(turn),
        needless_pauses(turn),
        bad_endings(turn),
    )


def coverage(turns: list[Turn]) -> Counter[str]:
    """Counts the turns in which each thing under test has happened."""
    counts: Counter[str] = Counter()
    for turn in turns:
        deploys = {turn.deploy(attempt) for attempt in turn.attempts}
        has_moved = deploys >= {0, CHANGED}
        facts = {
            "interrupted": INTERRUPTED in turn.journal,
            "aborted": any(name.startswith("$aborted/") for name in turn.journal),
            "in doubt": any(name.startswith("$doubt/") for name in turn.journal),
            "out of time": is_out_of_time(turn),
            "saves left": turn.task["state"] != "completed" and turn.state,
            "paused": turn.pauses,
            "repaired": turn.pauses and turn.task["state"] == "completed",
            "drained": has_moved and turn.plan.scenario == "drain",
            "entries changed": has_moved and turn.plan.scenario == "entries",
            "events changed": has_moved and turn.plan.scenario == "events",
        }
        counts.update({name: int(bool(is_true)) for name, is_true in facts.items()})
    return counts


def changed_decisions(turn: Turn) -> Iterator[str]:
    if turn.plan.scenario not in ("entries", "events"):
        yield from changed_minds(turn)
        return

    # Changed code may see the results in another order, but must see the same ones.
    changed = [attempt for attempt in turn.attempts if turn.deploy(attempt) == CHANGED]
    for among in (changed, [attempt for attempt in turn.attempts if attempt not in changed]):
        yield from changed_minds(turn, among) if among else ()

    decisions: dict[str, str] = {}
    for attempt, events in sorted(turn.attempts.items()):
        for kind, name, what in binding_observations(events):
            if kind in ("see", "fail") and decisions.setdefault(name, what) != what:
                yield f"changed its mind: attempt {attempt} saw {name} as {what}"


def written(turn: Turn, attempts: range) -> set[str]:
    """The handler's own entries that these attempts have written."""
    names = (one["name"] for at, entries in turn.writes for one in entries if at in attempts)
    return {name for name in names if not name.startswith("$")}


def noted(turn: Turn, attempts: range, note: re.Pattern[str]) -> set[str]:
    """The steps for which these attempts have written such a note."""
    names = (one["name"] for at, entries in turn.writes for one in entries if at in attempts)
    return {found[1] for name in names if (found := note.fullmatch(name))}


def skipped(turn: Turn, attempt: int, asked: set[str]) -> set[str]:
    """The entries and failed steps of earlier attempts that this one has to ask for, and has not."""
    recorded = {name for name in written(turn, range(attempt)) if not is_early(turn, name)}
    return (recorded | noted(turn, range(attempt), FAILED_NOTE)) - asked


def is_early(turn: Turn, name: str) -> bool:
    """A signal that has overtaken the write of its wait leaves no trace of that wait."""
    entry = turn.journal[name]
    return bool(entry["kind"] == "signal" and entry.get("settled") == entry["created"])


def acts_off_the_path(turn: Turn) -> Iterator[str]:
    """A run has no new effect until it has asked for all that it had recorded."""
    for attempt, events in sorted(turn.attempts.items()):
        asked: set[str] = set()
        for kind, name, _ in events:
            if kind in ("ask", "undo"):
                asked.add(name)
            elif kind == "run" and (missing := skipped(turn, attempt, asked)):
                yield f"acted after a divergence: attempt {attempt} ran {name}, without {missing}"

        effects = sorted(written(turn, range(attempt, attempt + 1)))
        if attempt == max(turn.attempts) and turn.task["state"] == "completed":
            effects.append("its result")
        if effects and (missing := skipped(turn, attempt, asked)):
            yield f"acted after a divergence: attempt {attempt} wrote {effects}, without {missing}"


def skipped_at_end(turn: Turn, attempt: int) -> set[str]:
    """A handler may still ask while it unwinds, so nothing after its last outcome counts."""
    events = reversed(turn.attempts[attempt])
    earlier = itertools.dropwhile(lambda event: event.kind not in OBSERVATIONS, events)
    asked = {one.name for one in earlier if one.kind in ("ask", "undo")}
    # A suspension removes this note, so it may explain a pause but never requires one.
    running = noted(turn, range(attempt), RUNNING_NOTE)
    return skipped(turn, attempt, asked) | (running - asked)


def has_diverged(turn: Turn, attempt: int, error: str) -> bool:
    """Whether changed code explains an error."""
    if turn.plan.scenario != "entries" or turn.deploy(attempt) != CHANGED:
        return False
    return bool(KIND_CLASH.search(error) or skipped_at_end(turn, attempt))


def needless_pauses(turn: Turn) -> Iterator[str]:
    for attempt, error in turn.pauses:
        is_failure = STEP_FAILURE.search(error) or BUG.search(error)
        if not (is_failure or has_diverged(turn, attempt, error)):
            yield f"paused without a reason: in attempt {attempt}: {error}"


def is_out_of_time(turn: Turn) -> bool:
    return bool(turn.task.get("run", {}).get("cancel", {}).get("outcome") == "out-of-time")


def bad_endings(turn: Turn) -> Iterator[str]:
    task = turn.task
    error = task.get("error") or ""
    last = max(turn.attempts, default=0)

    if is_out_of_time(turn):
        # On a busy machine, a compensation with forced replays may outlast a Stop's grace period.
        if list(turn.journal)[-1] == "$cancel":
            yield "did not end: it wrote nothing until its grace period ran out"
    elif task["state"] == "dead-letter" and not CHILD_FAILURE.search(error):
        yield f"died instead of pausing: {error}"
    elif task["state"] != "completed" and error:
        is_drawn = any(one.search(error) for one in (STEP_FAILURE, CHILD_FAILURE, BUG, CANCEL))
        if not (is_drawn or has_diverged(turn, last, error)):
            yield f"failed without a reason: {error}"
