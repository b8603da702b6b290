"""What a policy sees, and how its scores become a pick. You should not need to edit this file."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from types import ModuleType
from typing import Literal, Union

_MASK = (1 << 64) - 1


def _draw_first(count: int) -> int:
    return 0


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
    # The names of the work's attributes: "method", "path", "caller", or "body:" and a JSON pointer.
    attributes: list[str] = field(default_factory=list)
    # Those "body:" attributes that hold nothing private, and may be recorded with a decision.
    recorded: list[str] = field(default_factory=list)
    # JSON pointers to the values to hash instead of the whole input, and keys to leave out of them.
    prefix_fields: list[str] = field(default_factory=list)
    ignored_keys: list[str] = field(default_factory=list)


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
    attributes: dict[str, str] = field(default_factory=dict)
    # `draw(n)` picks one of `n` tied endpoints.
    draw: Callable[[int], int] = field(default=_draw_first, repr=False, compare=False)

    def label(self, name: str) -> str | None:
        """Returns a label that `inputs.labels` names."""
        return self.labels.get(name)

    def header(self, name: str) -> str | None:
        """Returns an HTTP header that `inputs.headers` names."""
        return self.headers.get(name.lower())

    def attribute(self, name: str) -> str | None:
        """Returns an attribute that `inputs.attributes` names, such as "path" or "body:/model"."""
        return self.attributes.get(name)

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
    # Whether the endpoint is busy, has asked for a pause, or has been tried for this work.
    is_skipped: bool = False

    def label(self, name: str) -> str | None:
        """Returns the agent's label, or else its node's."""
        return self.labels.get(name, self.node_labels.get(name))

    def label_has(self, name: str, item: str) -> bool:
        """Returns whether a label, read as a comma-separated list, contains `item`."""
        listed = self.label(name)
        # The search rules out most endpoints, for far less fuel than the split.
        if not item or listed is None or item not in listed:
            return False

        return item in listed.split(",")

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
    # The status of an HTTP response, and the delay in its `Retry-After`.
    status: int | None = None
    retry_after_ms: int | None = None


@dataclass
class Rejection:
    """An error for the caller. `reject` creates it."""

    status: int
    message: str
    retry_after_ms: int | None = None


# None lets the work wait. With `|`, the tests would not run on Python 3.9.
Decision = Union[Endpoint, Rejection, None]  # noqa: UP007


def reject(status: int, message: str, *, retry_after_ms: int | None = None) -> Rejection:
    """Returns the decision to end a call with a status from 400 to 599. A task waits instead."""
    return Rejection(status, message, retry_after_ms)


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


def _without_skipped(endpoints: Iterable[Endpoint]) -> list[Endpoint]:
    return [endpoint for endpoint in endpoints if not endpoint.is_skipped]


def _best_scored(
    work: Work, endpoints: list[Endpoint], score: Callable[[Work, Endpoint], float | None]
) -> Endpoint | None:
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
        return best[work.draw(len(best))]
    return best[0] if best else None


def lowest_score(
    work: Work, endpoints: Iterable[Endpoint], score: Callable[[Endpoint], float | None]
) -> Endpoint | None:
    """Returns the endpoint with the lowest score among those that are not skipped.

    None or NaN excludes an endpoint. Ties go to the least loaded, and then to a random one.
    """
    return _best_scored(work, _without_skipped(endpoints), lambda work, endpoint: score(endpoint))


def least_loaded(work: Work, endpoints: Iterable[Endpoint]) -> Endpoint | None:
    """Returns the endpoint with the least work from all nodes, among those that are not skipped."""
    return _best_scored(work, _without_skipped(endpoints), lambda work, endpoint: 0)


def rendezvous(key: int, endpoints: Iterable[Endpoint]) -> Endpoint | None:
    """Returns the endpoint with the lowest `rendezvous_score` among those that are not skipped."""
    best = None
    best_score = math.inf

    for endpoint in _without_skipped(endpoints):
        score = rendezvous_score(key, endpoint)
        if score is not None and score < best_score:
            best = endpoint
            best_score = score
    return best


def pick(
    policy: ModuleType,
    work: Work,
    endpoints: list[Endpoint],
    draw: Callable[[int], int] = _draw_first,
    may_skip: bool = True,
) -> Decision:
    """Returns the policy's decision. `draw(n)` picks one of `n` tied endpoints.

    `may_skip` can be false if no endpoint is skipped, which saves fuel.
    """
    work.draw = draw

    if hasattr(policy, "decide"):
        # The policy gets a copy, which it may sort.
        decision: Decision = policy.decide(work, endpoints.copy())
        return None if isinstance(decision, Endpoint) and decision.is_skipped else decision

    available = _without_skipped(endpoints) if may_skip else endpoints
    if not available:
        return None
    if hasattr(policy, "choose"):
        chosen: Endpoint | None = policy.choose(work, available.copy())
        return chosen
    return _best_scored(work, available, policy.score)
