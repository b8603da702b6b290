"""Random workflows, as data that each language interprets with its own combinators.

A node has an `op`, an `id`, an `amount`, a `flag`, `parts` and a `name`:

| Op           | Meaning                                          | With `flag`                       |
|--------------|--------------------------------------------------|-----------------------------------|
| `step`       | Takes `amount` milliseconds                      | Fails in two of three attempts    |
| `signal`     | Waits for a signal                               |                                   |
| `sleep`      | Waits for `amount` milliseconds                  |                                   |
| `child`      | Spawns a child, and waits for it                 | The child fails                   |
| `spawn`      | Spawns a child                                   | The child fails                   |
| `patched`    | Calls `patched`                                  |                                   |
| `sequence`   | Runs its parts in turn, `amount` times           |                                   |
| `loop`       | The same, with an `amount` above 1               |                                   |
| `parallel`   | Joins its parts natively                         | The first failure ends the others |
| `race`       | Races its parts natively                         | The losers are cancelled          |
| `all`        | Passes its leaves to `job.all`                   |                                   |
| `first`      | Passes its leaves to `job.first`                 |                                   |
| `try`        | Runs its second part if the first fails          |                                   |
| `finally`    | Runs its second part however the first ends      |                                   |
| `compensate` | Runs its second part if the first is cancelled   |                                   |

The turns of sessions also have these:

| Op           | Meaning                                          | With `flag`                       |
|--------------|--------------------------------------------------|-----------------------------------|
| `stream`     | An interruptible step that emits three tokens,   |                                   |
|              | and waits `amount` milliseconds after each       |                                   |
| `emit`       | Emits its name, outside any step                 | The event also holds the attempt  |
| `save`       | Sets `last` and `kN` to N, its number, and saves |                                   |
| `bug`        | Raises an ordinary error                         |                                   |
| `catch`      | Like `compensate`, but then succeeds             |                                   |

A Python step with an odd `id` is a plain function, which runs on a thread and cannot be cancelled.

All branches take their entries' names from one counter, so any change of order changes the names.
A node with a `name` uses that instead, so that an edit of the program leaves the other names alone.
"""

import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

DEPTH_MAX = 3
# The weight of each op. The second part of `finally` and `compensate` never fails.
AWAITED = {"step": 6, "signal": 3, "sleep": 1, "child": 1}
LEAVES = AWAITED | {"spawn": 1, "patched": 1}
COMBINATORS = {
    "sequence": 4,
    "loop": 1,
    "parallel": 4,
    "race": 4,
    "all": 1,
    "first": 1,
    "try": 3,
    "finally": 1,
    "compensate": 2,
}

TURN_AWAITED = AWAITED | {"stream": 3}
TURN_LEAVES = TURN_AWAITED | {"emit": 4, "save": 4}
# The `amount` of a stream that only an abort ends.
ENDLESS_MS = 600_000
# Long enough for a Stop to arrive on a busy machine, and for a `$running/` note.
LONG_STEP_MS = 1500
# The signal that a turn waits for before its last part.
GATE = "gate"


@dataclass(frozen=True)
class Node:
    op: str
    id: int
    amount: int = 1
    flag: bool = False
    parts: list["Node"] = field(default_factory=list)
    name: str = ""

    def __str__(self) -> str:
        label = f"{self.op}{'!' if self.flag else ''}#{self.id}"
        if self.op in TURN_LEAVES | LEAVES:
            return f"{label}({self.name}{' ' if self.name else ''}{self.amount})"
        return f"{label}[{', '.join(map(str, self.parts))}]"

    def walk(self) -> Iterator["Node"]:
        yield self
        for part in self.parts:
            yield from part.walk()


class Generator:
    _awaited = AWAITED
    _leaves = LEAVES

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._excluded: set[str] = set()
        self._ids = itertools.count()
        # The order of a failure matters only beside other results, which takes many failures to hit.
        self._failure_chance = rng.choice([0.15, 0.15, 0.5])

    def program(self) -> Node:
        # The second part makes the run replay the first.
        parts = [self._node(DEPTH_MAX, may_fail=True), self._node(1, may_fail=True)]
        return Node("sequence", next(self._ids), parts=parts)

    def suspending_program(self) -> Node:
        """A program that waits for a signal before it ends, also after a failure or a cancel."""
        body = self.program()
        rest = [Node(op, next(self._ids)) for op in ("step", "signal", "step")]
        ending = Node("sequence", next(self._ids), parts=rest)
        return Node("finally", next(self._ids), parts=[body, ending])

    def _choose(self, weights: dict[str, int]) -> str:
        ops = [op for op in weights if op not in self._excluded]
        return self._rng.choices(ops, [weights[op] for op in ops])[0]

    def _leaf(self, weights: dict[str, int], may_fail: bool) -> Node:
        fails = may_fail and self._rng.random() < self._failure_chance
        return Node(self._choose(weights), next(self._ids), self._rng.choice([0, 1, 5, 20]), fails)

    def _node(self, depth: int, may_fail: bool) -> Node:
        rng = self._rng
        if depth == 0 or (depth < DEPTH_MAX and rng.random() < 0.3):
            return self._leaf(self._leaves, may_fail)

        op = self._choose(COMBINATORS)
        if op in ("all", "first"):
            parts = [self._leaf(self._awaited, may_fail) for _ in range(rng.randint(2, 3))]
        elif op in ("try", "finally", "compensate"):
            first = self._node(depth - 1, may_fail)
            parts = [first, self._node(min(depth - 1, 1), may_fail and op == "try")]
        else:
            count = 1 if op == "loop" else rng.randint(2, 3)
            parts = [self._node(depth - 1, may_fail) for _ in range(count)]
        return Node(op, next(self._ids), 2 if op == "loop" else 1, rng.random() < 0.5, parts)


class PortableGenerator(Generator):
    """Draws only programs that mean the same in every language, so that a run can change its own.

    Languages start branches in different orders, so each leaf has a name, and nothing loops. They
    also disagree on what becomes of the other branches when one wins a race, fails or is cancelled.
    """

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self._excluded = {"loop", "race"}

    def suspending_program(self) -> Node:
        return self._portable(super().suspending_program(), is_branch=False, may_fail=True)

    def _portable(self, node: Node, *, is_branch: bool, may_fail: bool) -> Node:
        if node.op in LEAVES:
            # A patch answers at once, and so in the order in which the branches start.
            op = "step" if is_branch and node.op == "patched" else node.op
            return replace(node, op=op, name=f"{op}{node.id}", flag=node.flag and may_fail)

        op = "sequence" if is_branch and node.op in ("finally", "compensate") else node.op
        may_fail = may_fail and op not in ("parallel", "first")
        parts = [
            self._portable(
                part,
                is_branch=is_branch or op == "parallel",
                may_fail=may_fail or (op == "try" and at == 0),
            )
            for at, part in enumerate(node.parts)
        ]
        return replace(node, op=op, flag=False, parts=parts)


class TurnGenerator(Generator):
    _awaited = TURN_AWAITED
    _leaves = TURN_LEAVES

    def __init__(
        self, rng: random.Random, *, has_names: bool, is_stopped: bool, is_drained: bool
    ) -> None:
        super().__init__(rng)
        self._has_names = has_names
        self._is_stopped = is_stopped
        self._has_slow_steps = is_stopped or is_drained
        if has_names:  # a loop would use each name twice
            self._excluded = {"loop"}

    def body(self, *, may_fail: bool) -> Node:
        """A sequence that does most of its work before it waits at the gate."""
        before = [self._node(depth, may_fail) for depth in (0, 2, 0, 1)]
        if self._is_stopped and self._rng.random() < 0.6:
            before.insert(self._rng.randint(0, 3), self._long_wait(may_fail))
        gate = Node("signal", next(self._ids), name=GATE)
        after = [self._node(depth, may_fail) for depth in (0, 1)]
        return self.node("sequence", *before, gate, *after)

    def compensation(self) -> Node:
        return self.node("sequence", *(self.leaf(op) for op in ("save", "step", "emit")))

    def node(self, op: str, *parts: Node) -> Node:
        return Node(op, next(self._ids), parts=list(parts))

    def leaf(self, op: str) -> Node:
        return self._leaf({op: 1}, may_fail=False)

    def _long_wait(self, may_fail: bool) -> Node:
        """Waits for an endless stream, and often for a step that outlasts the Stop."""
        other = self._leaf(TURN_AWAITED, may_fail)
        if other.op == "step":
            other = replace(other, amount=LONG_STEP_MS)

        parts = [replace(self.leaf("stream"), amount=ENDLESS_MS), other]
        self._rng.shuffle(parts)
        return self.node(self._rng.choice(["all", "parallel"]), *parts)

    def _node(self, depth: int, may_fail: bool) -> Node:
        node = super()._node(depth, may_fail)
        if node.op in ("finally", "compensate"):
            # A compensation is not interrupted, so an endless stream in it would never end.
            first, second = node.parts
            return replace(node, parts=[first, self._without_streams(second)])
        return node

    def _without_streams(self, node: Node) -> Node:
        if node.op == "stream":
            return self.leaf("step")
        return replace(node, parts=[self._without_streams(part) for part in node.parts])

    def _leaf(self, weights: dict[str, int], may_fail: bool) -> Node:
        rng = self._rng
        leaf = super()._leaf(weights, may_fail)
        if self._has_names:
            leaf = replace(leaf, name=f"{leaf.op}{leaf.id}")

        # A worker takes up to 250 ms to act on a Stop or a drain, so some steps must last longer.
        if leaf.op == "stream":
            amounts = [5, 120, ENDLESS_MS] if self._is_stopped else [0, 5]
            return replace(leaf, amount=rng.choice(amounts), flag=False)
        if leaf.op == "step" and self._has_slow_steps and rng.random() < 0.25:
            return replace(leaf, amount=350)

        # An event whose content varies cannot be told from one that an edit has added.
        if leaf.op == "emit":
            return replace(leaf, flag=not self._has_names and rng.random() < 0.5)
        return leaf
