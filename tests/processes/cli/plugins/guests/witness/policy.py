"""Picks the first endpoint, and saves a description of what it last saw as its state."""

from routing import Endpoint, Inputs, Observation, Work, rendezvous_hash, rendezvous_score

inputs = Inputs(metrics=True, labels=["tier"], headers=["X-Model"], block_bytes=64)

seen = ""


def configure(config: object) -> None:
    if not isinstance(config, int):
        raise TypeError("expected a number of blocks")
    inputs.prefix_blocks = config


def choose(work: Work, endpoints: list[Endpoint]) -> Endpoint:
    endpoint = endpoints[0]
    assert work.key is not None

    values = [
        *(work.key, work.cost, work.size, work.priority, work.attempt, work.prefix[-1]),
        *(work.label("tier"), work.header("X-Model"), work.entry_label("zone")),
        *(endpoint.id, endpoint.name, endpoint.weight, endpoint.capacity),
        *(endpoint.in_flight, endpoint.total_in_flight, endpoint.latency_us),
        *(endpoint.label("zone"), endpoint.label("rack"), endpoint.metric("queue") or -1),
        *map(endpoint.metric_state, ["queue", "broken", "absent"]),
        rendezvous_hash(work.key, endpoint.id),
        f"{rendezvous_score(work.key, endpoint):.6f}",
    ]
    restore(" ".join(map(str, values)))
    return endpoint


def observe(endpoint: Endpoint, ended: Observation) -> None:
    restore(f"{endpoint.name} {ended.outcome} {ended.latency_us} {ended.duration_us}")


def save() -> str:
    return seen


def restore(state: str) -> None:
    global seen
    seen = state
