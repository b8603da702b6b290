"""The notes from which a run that has changed version tells its stored events from new ones.

A note `$events/K` describes the events outside steps from number K on. Its value is
`{"version": V, "events": [[PLACE, HASH], ...]}`, where PLACE is the highest `seq` among the outcomes
that the handler had been given, and HASH is the start of the event's SHA-256.
"""

import hashlib
import json
from collections import Counter, defaultdict
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

from .._errors import MALFORMED
from .._values import from_inline, to_inline, without_none
from .link import Json

_PREFIX = "$events/"
# With 32 bytes for each event and the longest version, a note stays below the API's 16 KiB.
_NOTE_EVENTS_MAX = 480
# What one event adds to a note, in base64.
NOTED_EVENT_BYTES = 43


@dataclass(frozen=True)
class Noted:
    place: int
    digest: str
    version: str | None


def digest_of(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:8]


def encode(first: int, events: list[tuple[int, bytes]], version: str | None) -> list[Json]:
    """Returns the entries for events, each with its place, that follow `first` stored ones."""
    entries = []
    for start in range(0, len(events), _NOTE_EVENTS_MAX):
        part = events[start : start + _NOTE_EVENTS_MAX]
        pairs = [[place, digest_of(data)] for place, data in part]
        value = json.dumps(without_none(version=version, events=pairs), separators=(",", ":"))
        entries.append({"name": f"{_PREFIX}{first + start}", "value": to_inline(value.encode())})
    return entries


def parse(entries: Iterable[Json], stored: int) -> list[Noted] | None:
    """Returns `None` unless the notes describe exactly the `stored` events."""
    noted: dict[int, Noted] = {}
    for entry in entries:
        if not entry["name"].startswith(_PREFIX):
            continue
        # A worker that uses the HTTP protocol may have written anything.
        with suppress(*MALFORMED):
            first = int(entry["name"].removeprefix(_PREFIX))
            facts = json.loads(from_inline(entry["value"]))
            for number, (place, digest) in enumerate(facts["events"], first):
                noted[number] = Noted(int(place), str(digest), facts.get("version"))

    if noted.keys() != set(range(stored)):
        return None
    return [noted[number] for number in range(stored)]


class Unused:
    """The stored events that this attempt has not emitted again, by place."""

    def __init__(self, noted: Iterable[Noted]) -> None:
        self._digests: dict[int, Counter[str]] = defaultdict(Counter)
        self._counts: Counter[int] = Counter()
        # The events of the latest place that were taken for stored ones with another content.
        self._stand_ins: dict[int, list[bytes]] = {}
        for event in noted:
            self._digests[event.place][event.digest] += 1
            self._counts[event.place] += 1

    def may_recur(self, place: int) -> bool:
        """Whether a later event may still have the content of a stored one."""
        return bool(self._counts[place] or self._stand_ins.get(place))

    def take_equal(self, place: int, data: bytes) -> bool:
        """Returns whether an unused event has this content."""
        if not (self._counts[place] and self._take_digest(place, data)):
            return False

        self._counts[place] -= 1
        return True

    def take_any(self, place: int, events: list[bytes]) -> int:
        """Returns how many of the first `events` stand for unused ones with another content."""
        taken = events[: self._counts[place]]
        self._counts[place] -= len(taken)
        self._stand_ins = {place: self._stand_ins.get(place, []) + taken}
        return len(taken)

    def displace(self, place: int, data: bytes) -> bytes | None:
        """If another event stands for a stored one with this content, returns that other event.

        It was new after all, and the stored event has only come later than it.
        """
        stand_ins = self._stand_ins.get(place)
        if stand_ins and self._take_digest(place, data):
            return stand_ins.pop()
        return None

    def _take_digest(self, place: int, data: bytes) -> bool:
        digest = digest_of(data)
        if not self._digests[place][digest]:
            return False

        self._digests[place][digest] -= 1
        return True


def mismatch(
    emitted: list[int], stored: int, noted: list[Noted] | None, version: str | None
) -> str | None:
    """Says how the places of a replay's events differ from those of a suspended run.

    `version` is that of the run's latest attempt.
    """
    if noted is None:
        return None if len(emitted) == stored else _difference(len(emitted), stored, "")

    replayed = Counter(emitted)
    recorded = Counter(event.place for event in noted)
    # Anywhere else, the latest version may already have left out an event of an earlier one.
    exact = {event.place for event in noted if event.version == version}
    for place in sorted(replayed | recorded):
        is_fewer = replayed[place] < recorded[place] and place in exact
        if is_fewer or replayed[place] > recorded[place]:
            where = f" after journal entry {place}" if place else " at its start"
            return _difference(replayed[place], recorded[place], where)
    return None


def _difference(emitted: int, stored: int, where: str) -> str:
    events = "1 event" if emitted == 1 else f"{emitted} events"
    return (
        f"it emits {events} outside steps{where}, where the run has stored {stored};"
        " guard the change with `job.patched`"
    )
