"""The journals of a worker's suspended tasks, so that a wake-up reads only what has changed."""

from collections import OrderedDict
from dataclasses import dataclass
from typing import Any

# Beyond this estimate of their memory, the journals that were cached first are dropped.
_BYTES_MAX = 32 << 20
# A shorter journal fits in the one read that a wake-up needs anyway.
_ENTRIES_MIN = 16
_ENTRY_OVERHEAD_BYTES = 600


@dataclass(frozen=True)
class Cached:
    """`anchor` is the last settled entry. The copy is valid only if the cluster still has that."""

    entries: dict[str, dict[str, Any]]
    anchor: dict[str, Any]
    size: int


class JournalCache:
    def __init__(self) -> None:
        self._journals: OrderedDict[str, Cached] = OrderedDict()
        self._size = 0

    def take(self, task: str) -> Cached | None:
        if cached := self._journals.pop(task, None):
            self._size -= cached.size
        return cached

    def put(self, task: str, entries: dict[str, dict[str, Any]]) -> None:
        self.take(task)
        if len(entries) < _ENTRIES_MIN:
            return

        size = 0
        anchor = None
        for entry in entries.values():
            # A retry of the task removes such entries, and reads do not show removals.
            if entry["kind"] == "cancel" or ("task" in entry and "error" in entry):
                return
            payload = entry.get("value", {})
            size += _ENTRY_OVERHEAD_BYTES + len(payload.get("text") or payload.get("base64", ""))
            size += len(entry.get("types", ""))
            is_lasting = "settled" in entry and not entry["name"].startswith("$")
            if is_lasting and (anchor is None or entry["seq"] > anchor["seq"]):
                anchor = entry

        if anchor and size <= _BYTES_MAX:
            self._journals[task] = Cached(dict(entries), anchor, size)
            self._size += size
        while self._size > _BYTES_MAX:
            self.take(next(iter(self._journals)))
