"""Checks a turn's saves. Save number N sets the keys `last` and `kN` to N."""

import base64
from collections.abc import Iterator

from .checks import binding_observations
from .turns import Turn


def save_checks(turn: Turn) -> list[Iterator[str]]:
    # Changed code may number its saves differently.
    return [] if turn.plan.scenario == "entries" else [lost_saves(turn), earlier_saves(turn)]


def latest_binding_save(turn: Turn, before: int) -> int:
    """The highest number among the saves that every attempt from `before` on must repeat."""
    numbers = (
        int(event.name)
        for attempt, events in turn.attempts.items()
        if attempt < before
        for event in binding_observations(events)
        if event.kind == "saved"
    )
    return max(numbers, default=-1)


def lost_saves(turn: Turn) -> Iterator[str]:
    last = max(turn.attempts, default=0)
    final = [int(event.name) for event in turn.logged(last, "saved")]
    latest = max([latest_binding_save(turn, last), *final])

    stored = turn.state.get("last", -1)
    if stored < latest or any(turn.state.get(f"k{one}") != one for one in range(stored + 1)):
        yield f"lost a save: the turn made save {latest}, and left {turn.state}"


def earlier_saves(turn: Turn) -> Iterator[str]:
    """Had the turn ended right after such a write, it would have left the earlier save."""
    marker = (0, 0)
    for attempt, entries in turn.writes:
        for entry in (one for one in entries if one["name"].startswith("$save/")):
            _, place, count = entry["name"].split("/")
            if (int(place), int(count)) < marker:
                continue
            marker = int(place), int(count)

            latest = latest_binding_save(turn, attempt)
            last = entry["state"].get("last")
            if last and (number := int(text_of(last))) < latest:
                yield f"went back to an earlier save: attempt {attempt} put {number} over {latest}"


def text_of(payload: str | dict[str, str]) -> str:
    if isinstance(payload, str):
        return payload
    return payload.get("text") or base64.b64decode(payload["base64"]).decode()
