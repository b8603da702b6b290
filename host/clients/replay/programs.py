"""Random workflows, as data that each language interprets with its own combinators.

A node has an `op`, an `id`, an `amount`, a `flag` and `parts`:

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

A Python step with an odd `id` is a plain function, which runs on a thread and cannot be cancelled.

All branches take their entries' names from one counter, so any change of order changes the names.
"""

import itertools
import random
from dataclasses import dataclass, field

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
# These are missing from the clients of earlier releases.
NEW_OPS = {"patched", "all", "first"}


@dataclass(frozen=True)
class Node:
    op: str
    id: int
    amount: int = 1
    flag: bool = False
    parts: list["Node"] = field(default_factory=list)

    @property
    def has_fixed_names(self) -> bool:
        """Whether each entry gets the same name in whatever order the results arrive.

        A race, or a join that ends early, does not qualify: Rust never starts its later branches if
        the first is ready at once.
        """
        if self.op == "parallel":
            return not self.flag and not any(part.parts for part in self.parts)
        return self.op not in ("race", "all", "first") and all(
            part.has_fixed_names for part in self.parts
        )


class Generator:
    def __init__(self, rng: random.Random, *, only_released: bool) -> None:
        self._rng = rng
        self._excluded = NEW_OPS if only_released else set()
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
            return self._leaf(LEAVES, may_fail)

        op = self._choose(COMBINATORS)
        if op in ("all", "first"):
            parts = [self._leaf(AWAITED, may_fail) for _ in range(rng.randint(2, 3))]
        elif op in ("try", "finally", "compensate"):
            first = self._node(depth - 1, may_fail)
            parts = [first, self._node(min(depth - 1, 1), may_fail and op == "try")]
        else:
            count = 1 if op == "loop" else rng.randint(2, 3)
            parts = [self._node(depth - 1, may_fail) for _ in range(count)]
        return Node(op, next(self._ids), 2 if op == "loop" else 1, rng.random() < 0.5, parts)
