"""Names a turn's saves, so that a replay never replaces a later save with an earlier one.

Each save sends only what the cluster lacks, and so does the completion.
"""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

from .._effects import Append, Changes
from .._errors import PermanentError
from .journal import Journal
from .state import Snapshot

_PREFIX = "$save/"


@dataclass(frozen=True)
class Save:
    # The handler's place in the journal, and the number of the save at that place.
    position: tuple[int, int]
    # All changes of the attempt up to then.
    snapshot: Snapshot


class Saves:
    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._counts: dict[int, int] = {}
        # The changes that this attempt is known to have saved, and the name of its latest save.
        self._written: Changes = {}
        self._latest: str | None = None
        # The position of the latest save of an earlier attempt, once the journal is loaded.
        self._marker: tuple[int, int] | None = None

    def begin(self, snapshot: Snapshot) -> Save:
        """Needs the journal's lock."""
        place = self._journal.events.place
        self._counts[place] = self._counts.get(place, 0) + 1
        return Save((place, self._counts[place]), snapshot)

    async def write(self, save: Save) -> PermanentError | None:
        """Runs on the engine's loop, for one save at a time. Returns the cluster's refusal."""
        if self._marker is None:
            with self._journal.lock:
                self._marker = _highest_position(self._journal.entries)
        if save.position < self._marker:
            return None

        await save.snapshot.fetch()
        changes = self.unsaved(save.snapshot.changes())
        place, number = save.position
        name = f"{_PREFIX}{place}/{number}"

        # Until the cluster answers, it may have either version of these keys.
        before = {key: self._written.pop(key, None) for key in changes}
        latest, self._latest = self._latest, None
        added = _added_items(before, changes) if latest else {}
        extends = {"save": latest, "keys": list(added)} if added else None
        if refusal := await self._journal.save(name, changes | added, extends):
            return PermanentError(f"cannot save the state: {refusal}")

        # An attempt that is deferred for lack of space may have skipped the write.
        if not self._journal.deferral:
            self._written |= changes
            self._latest = name if changes else latest
        return None

    def unsaved(self, changes: Changes) -> Changes:
        """Leaves out the changes that this attempt has saved."""
        written = self._written.copy()
        return {key: it for key, it in changes.items() if key not in written or written[key] != it}


def _added_items(saved: Changes, changes: Changes) -> Changes:
    """The new items of the lists that have only grown since they were saved."""
    added: Changes = {}
    for key, change in changes.items():
        old, new = saved[key], change
        if isinstance(old, Append) and isinstance(new, Append):
            old, new = old.items, new.items

        if not (isinstance(old, bytes) and isinstance(new, bytes) and old.startswith(b"[")):
            continue
        if new.startswith(old[:-1] + b","):
            added[key] = Append(b"[" + new[len(old) :])
    return added


def _highest_position(names: Iterable[str]) -> tuple[int, int]:
    """A cached journal may still have markers that the cluster has replaced."""
    highest = 0, 0
    for name in names:
        if name.startswith(_PREFIX):
            place, _, number = name.removeprefix(_PREFIX).partition("/")
            with suppress(ValueError):
                highest = max(highest, (int(place), int(number)))
    return highest
