"""What a policy sees, and how its scores become a pick. You should not need to edit this file."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from types import ModuleType
from typing import Literal

_MASK = (1 << 64) - 1


@dataclass
class Inputs:
    """The optional inputs that a policy asks for. The others stay empty, and cost nothing."""

    metrics: bool = False
    # The names of the work's labels and HTTP headers.
    labels: list[str] = field(default_factory=list)
    headers: list[str] = field(default_factory=list)
    # The number and size of the input's leading blocks to hash.
    prefix_blocks: int = 0
    block_bytes: int = 0


@dataclass
class Work:
    """One attempt of a call or a task."""

    # "call" or "task".
    kind: str = "call"
    # A hash of the routing key.
    key: int | None = None
    cost: int = 1
    # The length of the input, in bytes.
    size: int = 0
    priority: int = 5
    attempt: int = 1
    # A hash for each leading block of the input. Equal hashes mean equal prefixes.
    prefix: list[int] = field(default_factory=list)
    # The node's monotonic time.
    now_ms: int = 0
    labels: dict[str, str] = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)
    entry_labels: dict[str, str] = field(default_factory=dict)

    def label(self, name: str) -> str | None:
        """Returns a label that `inputs.labels` names."""
        return self.labels.get(name)

    def header(self, name: str) -> str | None:
        """Returns an HTTP header that `inputs.headers` names."""
        return self.headers.get(name.lower())

    def entry_label(self, name: str) -> str | None:
        """Returns a label of the node that received the call. A task has none."""
        return self.entry_labels.get(name)


@dataclass(eq=False)
class Endpoint:
    """An agent that can take the work."""

    # Valid only on this node. Decide by `id`.
    slot: int = 0
    # Equal on all nodes and across restarts.
    id: int = 0
    name: str = ""
    weight: int = 1
    capacity: int = 1
    # Whether the endpoint is on the node that received the call.
    local: bool = False
    # The unfinished work from this node, and from all nodes.
    in_flight: int = 0
    total_in_flight: int = 0
    # A moving average, which is 0 before the first reply.
    latency_us: int = 0
    success_ppm: int = 1_000_000
    labels: dict[str, str] = field(default_factory=dict)
    node_labels: dict[str, str] = field(default_factory=dict)
    # The latest report. None stands for a value that is not finite.
    metrics: dict[str, float | None] = field(default_factory=dict)
    stale: bool = False

    def label(self, name: str) -> str | None:
        """Returns the agent's label, or else its node's."""
        return self.labels.get(name, self.node_labels.get(name))

    def metric(self, name: str) -> float | None:
        """Returns a metric if it is fresh and finite. Needs `inputs.metrics`."""
        return None if self.stale else self.metrics.get(name)

    def metric_state(self, name: str) -> Literal["fresh", "missing", "stale", "not-finite"]:
        if name not in self.metrics:
            return "missing"
        if self.stale:
            return "stale"
        return "not-finite" if self.metrics[name] is None else "fresh"


@dataclass
class Observation:
    """The end of an attempt."""

    # "ok", "error", "timeout", "refused" or "unused".
    outcome: str
    # The time until the first byte of an HTTP response's body, or else until the end.
    latency_us: int
    duration_us: int


def split_mix(seed: int) -> int:
    """Returns the first output of SplitMix64 for a seed."""
    bits = (seed + 0x9E3779B97F4A7C15) & _MASK
    bits = (bits ^ (bits >> 30)) * 0xBF58476D1CE4E5B9 & _MASK
    bits = (bits ^ (bits >> 27)) * 0x94D049BB133111EB & _MASK
    return bits ^ (bits >> 31)


def rendezvous_hash(key: int, endpoint_id: int) -> int:
    """Hashes a key with an endpoint's `id`. Among equal weights, the highest hash owns the key."""
    return split_mix(split_mix(key) ^ endpoint_id)


def rendezvous_score(key: int, endpoint: Endpoint) -> float | None:
    """Returns a score for weighted rendezvous hashing.

    All nodes send a key to the same endpoint, and when an endpoint leaves, only its own keys move.
    An endpoint of weight 0 is excluded.
    """
    if endpoint.weight == 0:
        return None

    uniform = ((rendezvous_hash(key, endpoint.id) >> 11) + 1) / (1 << 53)
    return -math.log(uniform) / endpoint.weight


def pick(
    policy: ModuleType,
    work: Work,
    endpoints: list[Endpoint],
    draw: Callable[[int], int] = lambda count: 0,
) -> Endpoint | None:
    """Returns the policy's endpoint. `draw(n)` picks one of `n` tied endpoints."""
    if not endpoints:
        return None
    if hasattr(policy, "choose"):
        # The policy gets a copy, which it may sort.
        chosen: Endpoint | None = policy.choose(work, endpoints.copy())
        return chosen

    score = policy.score
    best: list[Endpoint] = []
    best_rank = (math.inf, math.inf, math.inf)

    for endpoint in endpoints:
        value = score(work, endpoint)
        if value is None or math.isnan(value):
            continue

        # The total lags behind this node's own picks, so those break its ties.
        rank = (value, endpoint.total_in_flight, endpoint.in_flight)
        if rank < best_rank:
            best = [endpoint]
            best_rank = rank
        elif rank == best_rank:
            best.append(endpoint)

    if len(best) > 1:
        return best[draw(len(best))]
    return best[0] if best else None
