"""Checks what a Stop, or another graceful cancel, did to a turn's steps and told its handler."""

import itertools
from collections.abc import Iterator

from .checks import Event
from .turns import Turn

INTERRUPTED = "$interrupted"


def stop_checks(turn: Turn) -> list[Iterator[str]]:
    checks = [cut_steps(turn)]
    # An interruption binds from the attempt that has recorded it. Changed code may miss it.
    first = turn.writer(INTERRUPTED)
    if first and turn.plan.scenario != "entries":
        checks += [wrong_events(turn, first), lost_tokens(turn, first), wrong_doubts(turn, first)]
    return checks


def before_cancel(events: list[Event]) -> list[Event]:
    return list(itertools.takewhile(lambda event: event.kind != "cancel", events))


def cut_steps(turn: Turn) -> Iterator[str]:
    """A step that is not interruptible must end, and be recorded, before its branch is interrupted."""
    for attempt, events in turn.attempts.items():
        if attempt in turn.forced and attempt != turn.writer(INTERRUPTED):
            continue
        awaited = {name for one in turn.logged(attempt, "cancel") for name in one.name.split("+")}
        returned = {one.name for one in before_cancel(events) if one.kind == "return"}

        for _, name, id in turn.logged(attempt, "run"):
            node = turn.plan.node(turn.deploy(attempt), id)
            fails = node.flag and attempt % 3
            is_finished = name in returned and turn.has_result(name)
            if name in awaited and node.op == "step" and not (fails or is_finished):
                yield f"cut a step short: attempt {attempt} was interrupted while {name} ran"


def wrong_events(turn: Turn, first: int) -> Iterator[str]:
    """Every replay gets the stored events of the aborted steps that the branch waited for."""
    for attempt in (one for one in turn.attempts if one >= first):
        for _, names, got in turn.logged(attempt, "kept"):
            aborted = [name for name in names.split("+") if not turn.has_result(name)]
            stored = [one for name in aborted for one in turn.stream if one.startswith(f"{name}.")]
            if got != ",".join(stored):
                yield f"got other events at a cancel: attempt {attempt} got [{got}], not {stored}"


def lost_tokens(turn: Turn, first: int) -> Iterator[str]:
    awaited = {name for one in turn.logged(first, "cancel") for name in one.name.split("+")}
    for _, name, token in turn.logged(first, "token"):
        if name in awaited and token in turn.early_tokens and token not in turn.stream:
            yield f"lost an aborted step's event: {token} was emitted before the cancel"


def wrong_doubts(turn: Turn, first: int) -> Iterator[str]:
    earlier = turn.overtaken + [
        event
        for attempt, events in turn.attempts.items()
        if attempt <= first
        for event in before_cancel(events)
    ]
    asked = {event.name for event in earlier if event.kind in ("ask", "undo")}
    begun = {event.name for event in earlier if event.kind == "run"}
    seq = turn.journal[INTERRUPTED]["seq"]
    # A child that ended after the cancel is in doubt, even if its result came before the interruption.
    open_children = {
        name
        for name, entry in turn.journal.items()
        if entry["kind"] == "child"
        and name in asked
        and entry["seq"] > turn.journal["$cancel"]["seq"]
    }
    recorded = {name for name, entry in turn.journal.items() if entry["seq"] < seq} - open_children

    lists = {
        event.what: attempt
        for attempt in turn.attempts
        if attempt >= first
        for event in turn.logged(attempt, "doubt")
    }
    if len(lists) > 1:
        yield f"doubted the wrong steps: the lists and their attempts are {lists}"

    for joined, attempt in lists.items():
        doubted = joined.split(",") if joined else []
        if missing := (begun | open_children) - recorded - set(doubted):
            yield f"missed a step in doubt: attempt {attempt} got {doubted}, without {missing}"

        is_certain = (
            one not in asked or one in recorded and turn.has_result(one) for one in doubted
        )
        if any(is_certain) or doubted != sorted(set(doubted)):
            yield f"doubted the wrong steps: attempt {attempt} got {doubted}"
