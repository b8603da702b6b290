"""Implements wit/handling.wit. The arithmetic is in retries.py."""

from componentize_py_types import Err
from wit_world.exports.handling import (
    Action,
    Action_GiveUp,
    Action_Retry,
    Descriptor,
    Failure,
    HeartbeatStats,
    Retry,
    Successes,
)
from wit_world.imports.types import Fault_Invalid, Snapshot

from retries import delay_ms, suspicion

# Set this to True to report every failure without a retry.
GIVE_UP_AT_ONCE = False


class Handling:
    def describe(self) -> Descriptor:
        return Descriptor(name="my-plugin", state_schema=1, reads_schemas=[1])


class Handler:
    """The policy has no state. Put any state that you add here, and into the snapshot."""

    @classmethod
    def open(cls, config: bytes, seed: int) -> "Handler":
        if config:
            raise Err(Fault_Invalid("there is nothing to configure"))
        return cls()

    @classmethod
    def restore(cls, config: bytes, seed: int, prior: Snapshot) -> "Handler":
        return cls.open(config, seed)

    def assess(self, peers: list[HeartbeatStats]) -> list[int]:
        return [suspicion(peer.silent_ms, peer.mean_ms) for peer in peers]

    def plan(self, failure: Failure) -> list[Action]:
        """The node refuses a retry of a call that is not idempotent and may have run."""
        if GIVE_UP_AT_ONCE:
            return [Action_GiveUp()]
        after_ms = delay_ms(failure.attempt, failure.attempts_max, failure.left_ms)
        if after_ms is None:
            return [Action_GiveUp()]
        return [Action_Retry(Retry(after_ms=after_ms, elsewhere=True))]

    def succeeded(self, now_ms: int, batch: list[Successes]) -> None:
        pass

    def save(self) -> Snapshot:
        return Snapshot(schema=1, applied=0, body=b"")
