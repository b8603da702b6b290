"""What the checker knows of a turn of a session once it has ended."""

from dataclasses import dataclass
from typing import NamedTuple

from .checks import Event, Json, Run
from .plans import Plan


class Write(NamedTuple):
    """A committed write to the journal, as the proxy saw it."""

    attempt: int
    entries: list[Json]


class Pause(NamedTuple):
    attempt: int
    error: str


@dataclass(frozen=True)
class Turn(Run):
    plan: Plan
    # The code of each deploy.
    releases: tuple[str, ...]
    writes: list[Write]
    pauses: list[Pause]
    # The session's events, without those that were dropped, and its state.
    stream: list[str]
    state: dict[str, int]
    # The tokens that had been logged when the cancel was sent.
    early_tokens: set[str]
    # What the attempts did between their last wait and the cancel that has moved there.
    overtaken: list[Event]

    def deploy(self, attempt: int) -> int:
        return int(self.logged(attempt, "begin")[0].what)

    def logged(self, attempt: int, *kinds: str) -> list[Event]:
        return [event for event in self.attempts.get(attempt, []) if event.kind in kinds]

    def writer(self, name: str) -> int | None:
        """The first attempt that wrote an entry."""
        writers = (at for at, entries in self.writes if any(one["name"] == name for one in entries))
        return next(writers, None)

    def has_result(self, name: str) -> bool:
        entry = self.journal.get(name, {})
        return "value" in entry and "error" not in entry
