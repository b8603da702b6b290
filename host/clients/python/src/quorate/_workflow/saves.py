"""Names a turn's saves, so that a replay never replaces a later save with an earlier one."""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

from .._effects import Changes
from .._errors import PermanentError
from .journal import Journal

_PREFIX = "$save/"


@dataclass(frozen=True)
class Save:
    # The handler's place in the journal, and the number of the save at that place.
    position: tuple[int, int]
    # All changes of the attempt up to then.
    changes: Changes


class Saves:
    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._counts: dict[int, int] = {}
        self._written: Changes = {}
        # The position of the latest save of an earlier attempt, once the journal is loaded.
        self._marker: tuple[int, int] | None = None

    def begin(self, changes: Changes) -> Save:
        """Needs the journal's lock."""
        place = self._journal.events.place
        self._counts[place] = self._counts.get(place, 0) + 1
        return Save((place, self._counts[place]), changes)

    async def write(self, save: Save) -> PermanentError | None:
        """Runs on the engine's loop, for one save at a time. Returns the cluster's refusal."""
        if self._marker is None:
            with self._journal.lock:
                self._marker = _highest_position(self._journal.entries)
        if save.position < self._marker:
            return None

        written = self._written
        changes = {
            key: data
            for key, data in save.changes.items()
            if key not in written or written[key] != data
        }
        place, number = save.position
        if refusal := await self._journal.save(f"{_PREFIX}{place}/{number}", changes):
            return PermanentError(f"cannot save the state: {refusal}")

        written.update(changes)
        return None


def _highest_position(names: Iterable[str]) -> tuple[int, int]:
    """A cached journal may still have markers that the cluster has replaced."""
    highest = 0, 0
    for name in names:
        if name.startswith(_PREFIX):
            place, _, number = name.removeprefix(_PREFIX).partition("/")
            with suppress(ValueError):
                highest = max(highest, (int(place), int(number)))
    return highest
