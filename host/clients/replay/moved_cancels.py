"""A cancel that finds no compensation moves to the handler's last wait, and interrupts it there."""

import itertools

from .checks import Event
from .trials import Trial
from .wire import Json

LAST_WAIT = "$last-wait/"


def forget_first_interruption(trial: Trial, journal: dict[str, Json]) -> None:
    """Cuts the earlier attempts off where they got that wait.

    They stay whole, so that the checks report them, if one has got anything after the wait, or if a
    later attempt has got another outcome in its place.
    """
    wait = journal.get("$rewound", {}).get("value", {}).get("text")
    notes = _writers(trial, f"{LAST_WAIT}{wait}")
    if not notes:
        return

    # If the note's writer has lost its lease, a replay ends at the same place and moves the cancel.
    again = [attempt for attempt in _writers(trial, "$interrupted") if attempt > max(notes)]
    moved = min(again, default=max(notes) + 1)
    earlier = [events for attempt, events in trial.attempts.items() if attempt < moved]
    later = [events for attempt, events in trial.attempts.items() if attempt >= moved]
    known = {one.name for events in earlier for one in _before_cancel(events)}
    if any(one.name not in known for events in later for one in _before_cancel(events)):
        return

    for events in earlier:
        seen = [at for at, one in enumerate(events) if (one.kind, one.name) == ("see", wait)]
        if seen and not _binds(events[seen[0] + 1 :]):
            trial.overtaken += _until_cancel(events[seen[0] :])
            del events[seen[0] :]
    trial.has_moved_cancel = True


def _writers(trial: Trial, name: str) -> list[int]:
    return [attempt for attempt, entries in trial.writes for one in entries if one["name"] == name]


def _until_cancel(events: list[Event]) -> list[Event]:
    return list(itertools.takewhile(lambda event: event.kind != "cancel", events))


def _before_cancel(events: list[Event]) -> list[Event]:
    return [event for event in _until_cancel(events) if event.kind == "see"]


def _binds(events: list[Event]) -> bool:
    """Whether the handler has got an outcome, or has reacted to its interruption.

    A step's failure binds only if the handler goes on to further work, which is then seen. An
    `undo` before the interruption is no reaction, but the usual way through a `finally`.
    """
    has_outcome = any(one.kind in ("see", "saved") for one in events)
    return has_outcome or any(one.kind == "undo" for one in events[len(_until_cancel(events)) :])
