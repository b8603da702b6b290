"""What an attempt knows from its handler's options and from its lease."""

from dataclasses import dataclass

from .._turn import Turn
from .link import Json

# The feature level of pauses, versions, saves and stops.
LEVEL_PAUSES = 27


@dataclass(frozen=True)
class Settings:
    is_replay: bool = False
    is_strict: bool = False
    step_retries: int = 0
    # Whether the handler has `on_failure="pause"`.
    pauses: bool = False
    version: str | None = None
    # A lease names the level only from 27 on.
    feature_level: int = 0
    run_timeout: float | None = None
    # Whether the attempt ends, with `Replayed`, where it would write or wait.
    is_check: bool = False
    turn: Turn | None = None
    # Whether this worker has started a job for the same lease before.
    is_repeat: bool = False
    # The whole journal, if the lease has carried it.
    entries: list[Json] | None = None
    # How many attempts in a row this worker has deferred.
    deferrals: int = 0

    @property
    def has_level_27(self) -> bool:
        return self.feature_level >= LEVEL_PAUSES
