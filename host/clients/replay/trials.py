"""One program, and what is done to it. Everything but the timing follows from the seed."""

import random
from collections import defaultdict
from dataclasses import dataclass, field

from .checks import Event, Run
from .plans import Plan
from .programs import Generator, Node, PortableGenerator
from .turns import Pause, Turn, Write
from .wire import Json

# The chance of a cancel after some write. Only a paused turn with a bug is stopped.
CANCEL_CHANCES = {"stop": 0.35, "drain": 0.25, "bug": 0, "entries": 0.15, "events": 0.15}


@dataclass
class Trial:
    seed: int
    rng: random.Random
    program: Node
    # The chance that an attempt loses its lease right after a write.
    crash_chance: float
    # The number of writes after which the task is cancelled.
    cancel_after: int | None
    # The chance that a signal follows a suspension at once.
    wake_chance: float

    id: str = ""
    attempts: dict[int, list[Event]] = field(default_factory=lambda: defaultdict(list))
    requests: list[Json] = field(default_factory=list)
    writes: list[Write] = field(default_factory=list)
    unsent: list[str] = field(default_factory=list)
    forced: set[int] = field(default_factory=set)
    is_cancelled: bool = False
    has_moved_cancel: bool = False
    # What the attempts did between their last wait and the cancel that has moved there.
    overtaken: list[Event] = field(default_factory=list)
    # The journal with which a released worker left the run suspended.
    inherited: dict[str, Json] | None = None
    # Whether a worker of another language finishes the run.
    is_portable: bool = False
    run: Run | None = None

    @classmethod
    def of(cls, seed: int, *, is_upgrade: bool, is_portable: bool = False) -> "Trial":
        rng = random.Random(seed)
        generator = PortableGenerator(rng) if is_portable else Generator(rng)
        program = generator.suspending_program() if is_upgrade else generator.program()
        cancel_after = rng.randint(1, 6) if rng.random() < 0.3 else None
        crash_chance = rng.choice([1, 1, 0.3, 0])
        wake_chance = 0 if is_upgrade else 0.6
        return cls(
            seed, rng, program, crash_chance, cancel_after, wake_chance, is_portable=is_portable
        )

    @property
    def activity(self) -> int:
        return len(self.writes) + sum(map(len, self.attempts.values()))

    def sort_interruptions(self) -> None:
        """One cancel interrupts all branches, in the order in which their language started them."""
        for events in self.attempts.values():
            cancels = iter(sorted(one for one in events if one.kind == "cancel"))
            events[:] = [next(cancels) if one.kind == "cancel" else one for one in events]

    def logged(self, kind: str) -> list[Event]:
        return [one for events in self.attempts.values() for one in events if one.kind == kind]


@dataclass(kw_only=True)
class TurnTrial(Trial):
    plan: Plan

    # The number of writes at which the turn waits for the next deploy, and whether it does.
    park_at: int | None = None
    is_parked: bool = False
    pauses: list[Pause] = field(default_factory=list)
    # The tokens that had been logged when the cancel was sent.
    early_tokens: set[str] = field(default_factory=set)
    run: Turn | None = None

    @classmethod
    def draw(cls, seed: int) -> "TurnTrial":
        rng = random.Random(seed)
        plan = Plan.draw(rng)
        is_cancelled = rng.random() < CANCEL_CHANCES[plan.scenario]
        cancel_after = rng.randint(0, 7) if is_cancelled else None
        # A forced end would excuse whatever a drain loses.
        crash_chance = 0 if plan.scenario == "drain" else rng.choice([1, 0.3, 0.3, 0])
        return cls(seed, rng, plan.programs[0], crash_chance, cancel_after, 0.6, plan=plan)
