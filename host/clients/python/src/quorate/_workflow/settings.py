"""What an attempt knows from its handler's options and from its lease."""

from dataclasses import dataclass

from .._turn import Turn
from .link import Json


@dataclass(frozen=True)
class Settings:
    is_replay: bool = False
    is_strict: bool = True
    step_retries: int = 0
    # Whether a failure pauses a run that has begun a step, child or wait, and every turn.
    pauses: bool = True
    # Whether it also pauses a plain task, as with `on_failure="pause"`.
    pauses_plain_tasks: bool = False
    version: str | None = None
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
    # Whether a step's function can keep the engine from running, as in a sandbox.
    steps_may_block: bool = False

    @property
    def pauses_from_start(self) -> bool:
        return self.pauses and (self.pauses_plain_tasks or self.turn is not None)
