"""Checks one run by what its handlers logged and by its journal. It knows no client's internals.

A worker logs lines of `[task, attempt, kind, name, what]`:

| Kind          | The handler                                        | `what`                   |
|---------------|----------------------------------------------------|--------------------------|
| `ask`, `undo` | asks for an entry; `undo` within a compensation    |                          |
| `run`         | runs a step's function                             | the node's id            |
| `return`      | has got to the end of a step's function            |                          |
| `see`         | gets a result, or a child's failure                | the node's id, the value |
| `fail`        | gets a step's failure                              | the node's id, the cause |
| `forget`      | has spawned a child, and will not await it         |                          |
| `cancel`      | is interrupted                                     | the node's id            |

A turn also logs these:

| Kind          | The handler                                        | `what`                   |
|---------------|----------------------------------------------------|--------------------------|
| `begin`       | starts                                             | the number of the deploy |
| `end`         | returns                                            |                          |
| `emit`        | has emitted an event outside a step                |                          |
| `token`       | has emitted an event in a step                     | the event                |
| `saved`       | has finished the save with this number             | the node's id            |
| `kept`        | has got these events with its interruption         | the events               |
| `doubt`       | has got these steps in doubt with its interruption | the steps                |

A step's value and failure are `NODE@ATTEMPT`. A violation is `KIND: DETAILS`.
"""

import itertools
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

Json = dict[str, Any]

OBSERVATIONS = ("see", "fail", "cancel", "saved")
STAMP = re.compile(r"(\d+)@(\d+)")


class Event(NamedTuple):
    kind: str
    name: str
    what: str


@dataclass(frozen=True)
class Run:
    task: Json
    journal: dict[str, Json]
    attempts: dict[int, list[Event]]
    # The attempts whose lease the checker has ended.
    forced: set[int]
    # The entries that another interpreter had written before this one took over.
    inherited: frozenset[str]

    @property
    def is_paused(self) -> bool:
        return is_paused(self.task)


def is_paused(task: Json) -> bool:
    return "paused" in task.get("run", {})


def violations(run: Run) -> list[str]:
    return first_of_each(
        changed_minds(run), *replay_checks(run), abandoned_children(run), bad_endings(run)
    )


def replay_checks(run: Run) -> list[Iterator[str]]:
    """The checks that hold even if the program changes between attempts."""
    return [
        repeated_steps(run),
        lost_steps(run),
        early_steps(run),
        foreign_results(run),
        ignored_cancels(run),
        late_results(run),
        late_spawns(run),
        suspicions(run),
    ]


def first_of_each(*checks: Iterator[str]) -> list[str]:
    return [found for check in checks for found in itertools.islice(check, 1)]


def observations(events: list[Event]) -> list[Event]:
    return [event for event in events if event.kind in OBSERVATIONS]


def binding_observations(events: list[Event]) -> list[Event]:
    """A failure or an interruption binds later attempts only once a step has begun after it."""
    asked = {one.name: at for at, one in enumerate(events) if one.kind in ("ask", "undo")}
    acted_at = max((asked[event.name] for event in events if event.kind == "run"), default=-1)
    for at, event in enumerate(events):
        if at > acted_at and event.kind in ("fail", "cancel"):
            return observations(events[:at])
    return observations(events)


def changed_minds(run: Run, among: Iterable[int] | None = None) -> Iterator[str]:
    last = max(run.attempts, default=0)
    for earlier, later in itertools.combinations(sorted(among or run.attempts), 2):
        # An attempt may end before it has seen all that an earlier one saw.
        bound = binding_observations(run.attempts[earlier])
        seen = binding_observations(run.attempts[later])
        if later == last and run.task["state"] == "completed":
            seen = observations(run.attempts[later])
        for first, second in zip(bound, seen, strict=False):
            if first != second:
                yield f"changed its mind: attempt {earlier} saw {first}, and {later} saw {second}"


def repeated_steps(run: Run) -> Iterator[str]:
    for attempt, events in run.attempts.items():
        for event in events:
            entry = run.journal.get(event.name, {}) if event.kind == "run" else {}
            stamp = STAMP.search(entry.get("error") or entry.get("value", {}).get("text", ""))
            if stamp and int(stamp[2]) < attempt:
                yield f"repeated a step: {event.name} of attempt {stamp[2]} ran again in {attempt}"


def lost_steps(run: Run) -> Iterator[str]:
    """Only an attempt that loses its lease may leave a result unrecorded for the next one."""
    returned: dict[str, int] = {}
    for attempt, events in sorted(run.attempts.items()):
        for kind, name, _ in events:
            if kind == "run" and name in returned:
                yield f"lost a result: {name} returned in {returned[name]}, and ran in {attempt}"
            elif kind == "return" and attempt not in run.forced:
                returned[name] = attempt


def early_steps(run: Run) -> Iterator[str]:
    """A replay must get the results of earlier attempts before it begins a step."""
    for attempt, events in run.attempts.items():
        begun = None
        for kind, name, what in events:
            stamp = STAMP.search(what) if kind in OBSERVATIONS and name in run.journal else None
            if kind == "run":
                begun = name
            elif begun and stamp and int(stamp[2]) < attempt:
                yield f"began a step in its past: attempt {attempt} ran {begun} before it saw {name}"


def foreign_results(run: Run) -> Iterator[str]:
    for attempt, events in run.attempts.items():
        for event in binding_observations(events):
            stamp = STAMP.search(event.what)
            if stamp and event.what.split()[0] not in ("*", stamp[1]):
                yield f"got another step's result: attempt {attempt} saw {event}"


def ignored_cancels(run: Run) -> Iterator[str]:
    for attempt, events in run.attempts.items():
        first = next((event for event in events if event.kind == "ask"), None)
        is_cancelled = False

        for event in events:
            # A handler asks for a name only once, so its lease has been delivered again.
            is_restart = event == first
            is_cancelled = event.kind == "cancel" or (is_cancelled and not is_restart)
            if is_cancelled and event.kind == "ask":
                yield f"went on after a cancel: attempt {attempt} asked for {event.name}"


def late_results(run: Run) -> Iterator[str]:
    """Only a compensation may get a signal or a sleep that settled after the cancel."""
    if not (cancel := run.journal.get("$cancel")):
        return
    late = {
        name
        for name, entry in run.journal.items()
        if entry["kind"] in ("signal", "sleep") and entry["seq"] > cancel["seq"]
    }

    for attempt, events in run.attempts.items():
        asked = {event.name for event in events if event.kind == "ask"}
        for event in events:
            if event.kind == "see" and event.name in late & asked:
                yield f"saw a result after a cancel: attempt {attempt} got {event.name}"


def late_spawns(run: Run) -> Iterator[str]:
    cancel = run.journal.get("$cancel")
    undoing = {one.name for all in run.attempts.values() for one in all if one.kind == "undo"}
    for name, entry in run.journal.items():
        is_late = cancel and entry["created"] > cancel["created"]
        # The cluster cancels a child at once if its writer could not know of the cancel.
        has_lived = entry.get("settled") != entry["created"]
        if is_late and entry["kind"] == "child" and has_lived and name not in undoing:
            yield f"spawned after a cancel: the child {name} was queued"


def forgotten_children(run: Run) -> dict[str, Json]:
    """The entries of the children that the last attempt has spawned, and not awaited."""
    events = run.attempts.get(max(run.attempts, default=0), [])
    names = {event.name for event in events if event.kind == "forget"}
    return {name: entry for name, entry in run.journal.items() if name in names}


def abandoned_children(run: Run) -> Iterator[str]:
    if run.task["state"] != "completed" or "$cancel" in run.journal:
        return
    for name, entry in forgotten_children(run).items():
        has_completed = "settled" in entry and "error" not in entry
        if not (has_completed or name in run.inherited):
            yield f"abandoned a child: the run completed, and {name} has not"


def needs_repair(run: Run, error: str) -> bool:
    """Only a recorded failure, or that of a child which nobody awaits, pauses an unchanged program."""
    recorded = [entry.get("error", "") for entry in run.journal.values() if entry["kind"] == "step"]
    if set(STAMP.findall(error)) & set(STAMP.findall(" ".join(recorded))):
        return True
    return any("error" in entry for entry in forgotten_children(run).values())


def bad_endings(run: Run) -> Iterator[str]:
    state = run.task["state"]
    error = run.task.get("error") or ""
    if run.is_paused:
        if not needs_repair(run, error):
            yield f"paused without a reason: {error}"
    elif not run.task.get("finished"):
        yield f"did not end: it is {state}, and waits for {run.task.get('waiting')}"
    elif state == "dead-letter" and "drawn to fail" not in error:
        yield f"died instead of pausing: {error}"
    elif state != "completed" and error and not re.search(r"@\d|drawn to fail|cancelled", error):
        yield f"failed without a reason: {error}"


def suspicions(run: Run) -> Iterator[str]:
    for name in run.journal:
        if name.startswith(("$diverged", "$timer/")):
            yield f"was suspected without a reason: its journal has {name}"
