"""Recognizes the entries that release 0.1.0 wrote, whose runs finish by that release's rules."""

from .._errors import Cancelled, PermanentError
from .link import Json

# The cluster adds this note when a newer worker first gets such a run.
_UPGRADED = "$upgraded"


class OldCancelled(Cancelled, PermanentError):
    """Replays an interruption that `except Exception` may have caught, and is compensating for."""


def is_old(entry: Json, entries: dict[str, Json]) -> bool:
    if not (upgraded := entries.get(_UPGRADED)):
        return False

    # A step's `created` is its start, which the cluster only estimates.
    written: int = entry["settled" if entry["kind"] == "step" else "created"]
    return bool(written < upgraded["created"])


def has_old_entries(entries: dict[str, Json]) -> bool:
    return _UPGRADED in entries
