"""Compares the events that a turn's attempts emitted with those that its session has stored."""

import itertools
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from .checks import Event
from .turns import Turn

TOKENS = 3


class Emission(NamedTuple):
    """An event outside a step, and what its attempt had been given by then."""

    name: str
    outcomes: frozenset[tuple[str, str]]
    # The highest `seq` among the results.
    place: int


def event_checks(turn: Turn) -> list[Iterator[str]]:
    checks = [wrong_tokens(turn)]
    if is_aligned(turn):
        checks += [repeated_events(turn), lost_events(turn)]
    return checks


def is_aligned(turn: Turn) -> bool:
    """Whether each event must be stored once. After a change, that takes another version."""
    is_edited = turn.plan.scenario in ("entries", "events")
    deploys = {turn.deploy(attempt) for attempt in turn.attempts}
    return not is_edited or len(deploys) == 1 or len(set(turn.releases)) > 1


def stored_names(turn: Turn) -> Counter[str]:
    return Counter(event.partition("@")[0] for event in turn.stream if "." not in event)


def emissions(turn: Turn, attempt: int) -> Iterator[Emission]:
    outcomes: frozenset[tuple[str, str]] = frozenset()
    place = 0
    for event in itertools.takewhile(lambda one: one.kind != "end", turn.attempts[attempt]):
        if event.kind == "emit":
            yield Emission(event.name, outcomes, place)
        elif event.kind in ("see", "fail", "cancel"):
            outcomes |= {(event.kind, event.name)}
        if event.kind == "see":
            place = max(place, seq_of(turn, event))


def seq_of(turn: Turn, seen: Event) -> int:
    """The `seq` of a result, or 0 for an early signal, whose `seq` says nothing of its turn."""
    entries = [turn.journal.get(name, {}) for name in seen.name.split("+")]
    settled = sorted((one for one in entries if "settled" in one), key=lambda one: one["seq"])
    if not settled:
        return 0

    is_join = "," in seen.what
    entry = settled[-1 if is_join else 0]
    is_early = entry["kind"] == "signal" and entry["settled"] == entry["created"]
    return 0 if is_early else int(entry["seq"])


def repeated_events(turn: Turn) -> Iterator[str]:
    """An event that has moved past a result is a new event to the client."""
    emitted = {one for attempt in turn.attempts for one in emissions(turn, attempt)}
    contexts = Counter(one.name for one in emitted)
    for name, count in stored_names(turn).items():
        if count > contexts[name] > 0:
            yield f"repeated an event: {name} is stored {count} times"


def lost_events(turn: Turn) -> Iterator[str]:
    """An event may be taken for a stored one that is gone from the same place."""
    if turn.task["state"] != "completed":
        return
    stored = stored_names(turn)
    final = list(emissions(turn, max(turn.attempts)))
    emitted = {one for attempt in turn.attempts for one in emissions(turn, attempt)}
    gone = Counter(one.place for one in emitted.difference(final) if one.name in stored)

    for event in (one for one in final if one.name not in stored):
        if gone[event.place] == 0:
            yield f"lost an event: {event.name} is not among {list(stored)}"
        gone[event.place] -= 1


def wrong_tokens(turn: Turn) -> Iterator[str]:
    """A step has the tokens of one try: all if it has a result, and the first if it was aborted."""
    names = {event.name for attempt in turn.attempts for event in turn.logged(attempt, "token")}
    for name in sorted(names):
        stored = [event for event in turn.stream if event.startswith(f"{name}.")]
        has_result = turn.has_result(name)
        stamp = turn.journal[name]["value"]["text"] if has_result else "".join(stored[:1])
        attempt = stamp.partition("@")[2].rstrip('"')

        expected = [f"{name}.{number}@{attempt}" for number in range(TOKENS)]
        if stored != (expected if has_result else expected[: len(stored)]):
            yield f"stored other tokens than it emitted: {name} has {stored}"
