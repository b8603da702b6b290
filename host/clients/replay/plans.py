"""Draws a turn of a session: its program for each of three deploys, and when a user stops it."""

import random
from dataclasses import dataclass
from typing import Literal

from .edits import Editor
from .programs import Node, TurnGenerator

Scenario = Literal["stop", "drain", "bug", "entries", "events"]
SCENARIOS: dict[Scenario, int] = {"stop": 7, "drain": 3, "bug": 2, "entries": 5, "events": 3}

# The second deploy has the change, and the third takes it back.
CHANGED = 1
REPAIRED = 2


@dataclass(frozen=True)
class Plan:
    scenario: Scenario
    programs: list[Node]
    # For the first deploys: the number of writes after which the turn waits for the next one.
    parks: list[int]
    # Whether a cancel is a Stop. Otherwise it is a plain cancel.
    is_stop: bool
    # The number of begun steps at which the turn is cancelled.
    cancel_at_step: int | None
    # Whether the turn is stopped, instead of repaired, if the second deploy pauses it.
    stops_paused: bool

    @classmethod
    def draw(cls, rng: random.Random) -> "Plan":
        [scenario] = rng.choices(list(SCENARIOS), list(SCENARIOS.values()))
        programs = _programs(rng, scenario)

        is_stopped = scenario == "stop"
        return cls(
            scenario,
            programs,
            _parks(rng, scenario),
            is_stop=not is_stopped or rng.random() < 0.8,
            cancel_at_step=rng.randint(1, 4) if is_stopped and rng.random() < 0.3 else None,
            stops_paused=rng.random() < 0.35,
        )

    def node(self, deploy: int, id: str) -> Node:
        return next(node for node in self.programs[deploy].walk() if str(node.id) == id)


def _programs(rng: random.Random, scenario: Scenario) -> list[Node]:
    is_edited = scenario in ("entries", "events")
    generator = TurnGenerator(
        rng, has_names=is_edited, is_stopped=scenario == "stop", is_drained=scenario == "drain"
    )
    editor = Editor(rng, generator)

    # A turn with a bug has a long back-off, which a failing step would have to wait out too.
    body = changed = generator.body(may_fail=scenario != "bug")
    if scenario == "bug":
        changed = editor.add_bug(body)
    elif scenario == "entries":
        body = editor.add_early(body, rng.choice(["signal", "sleep"]))
        changed = editor.change_entries(body)
    elif scenario == "events":
        body = editor.add_early(body, *["emit"] * 4)
        changed = editor.change_events(body)
    programs = [body, changed, body]

    if ending := rng.choice(["catch", "compensate", None]):
        root = generator.node(ending)
        compensation = generator.compensation()
        programs = [Node(ending, root.id, parts=[one, compensation]) for one in programs]

    # A recorded failure that leaves the handler pauses the run, and the repair is to catch it.
    # But a run that has gone on under changed code cannot return to the old code for its repair.
    root = generator.node("try")
    nothing = generator.node("sequence")
    first = 0 if is_edited else REPAIRED
    programs[first:] = [Node("try", root.id, parts=[one, nothing]) for one in programs[first:]]
    return programs


def _parks(rng: random.Random, scenario: Scenario) -> list[int]:
    match scenario:
        case "stop":
            return []
        case "drain":
            return [rng.randint(1, 3)]
        case "bug" | "entries":
            return [rng.randint(2, 12)]
        case "events":
            return [rng.randint(2, 12), rng.randint(1, 4)]
