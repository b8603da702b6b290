"""Changes a program at random, as a careless deploy would. The program's leaves must have names."""

import random
from dataclasses import replace

from .programs import Node, TurnGenerator

ENTRIES = ("step", "step", "signal", "signal", "sleep", "sleep", "child")
# A name that moves to another kind of entry.
RETYPED = {"step": "sleep", "sleep": "step"}


class Editor:
    def __init__(self, rng: random.Random, generator: TurnGenerator) -> None:
        self._rng = rng
        self._generator = generator

    def change_entries(self, program: Node) -> Node:
        """Removes, adds, renames, moves or retypes a step, signal, sleep or child."""
        edit = self._rng.choice(["remove", "remove", "add", "rename", "move", "retype"])
        # Drawing the op first keeps the rarer kinds of entries from being left out.
        present = {node.op for node in program.walk()}
        op = self._rng.choice([op for op in ENTRIES if op in present])
        return self._apply(program, edit, op, ("sequence", "parallel", "race", "all", "first"))

    def change_events(self, program: Node) -> Node:
        """Edits only sequences, because an `emit` that is part of a race would win it."""
        for _ in range(self._rng.randint(1, 2)):
            edit = self._rng.choice(["remove", "remove", "add", "add", "rename", "move"])
            program = self._apply(program, edit, "emit", ("sequence",))
        return program

    def add_early(self, body: Node, *ops: str) -> Node:
        """Gives an edit something to change in a part that the run is likely to have passed."""
        parts = list(body.parts)
        for op in ops:
            parts.insert(self._rng.randint(0, len(parts) // 2), self._generator.leaf(op))
        return replace(body, parts=parts)

    def add_bug(self, body: Node) -> Node:
        """A bug that is deeper down could run a `finally`, from which no repair leads back."""
        parts = list(body.parts)
        parts.insert(self._rng.randint(0, len(parts)), self._generator.node("bug"))
        return replace(body, parts=parts)

    def _apply(self, program: Node, edit: str, op: str, parents: tuple[str, ...]) -> Node:
        rng = self._rng
        containers = [node for node in program.walk() if node.op in parents]
        places = [(one, at) for one in containers for at, it in enumerate(one.parts) if it.op == op]
        if edit == "add" or not places:
            parent = rng.choice(containers)
            parts = list(parent.parts)
            parts.insert(rng.randint(0, len(parts)), self._generator.leaf(op))
            return _with_parts(program, parent, parts)

        parent, at = rng.choice(places)
        parts = list(parent.parts)
        leaf = parts.pop(at)
        if edit == "move":
            parts.insert(rng.randint(0, len(parts)), leaf)
        elif edit == "retype" and op in RETYPED:
            parts.insert(at, replace(leaf, op=RETYPED[op], flag=False))
        elif edit != "remove":
            parts.insert(at, replace(leaf, name=f"{leaf.name}r"))
        return _with_parts(program, parent, parts)


def _with_parts(node: Node, target: Node, parts: list[Node]) -> Node:
    if node is target:
        return replace(node, parts=parts)
    return replace(node, parts=[_with_parts(part, target, parts) for part in node.parts])
