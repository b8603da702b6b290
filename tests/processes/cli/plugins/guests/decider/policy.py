"""Selects with the helper that the path names, or rejects with a description of its inputs."""

from routing import (
    Decision,
    Endpoint,
    Inputs,
    Observation,
    Work,
    least_loaded,
    lowest_score,
    reject,
    rendezvous,
)

inputs = Inputs(
    attributes=["path", "body:/model"],
    recorded=["body:/model"],
    prefix_fields=["/tools", "/messages"],
    ignored_keys=["cache_control"],
)

observed = "0 0"


def decide(work: Work, endpoints: list[Endpoint]) -> Decision:
    match work.attribute("path"):
        case "/first":
            return endpoints[0]
        case "/least-loaded":
            return least_loaded(work, endpoints)
        case "/lowest-score":
            return lowest_score(work, endpoints, lambda endpoint: endpoint.slot)
        case "/rendezvous":
            return rendezvous(work.key, endpoints)

    skipped = sum(endpoint.is_skipped for endpoint in endpoints)
    message = f"{skipped} of {len(endpoints)} {observed} {work.attribute('body:/model')}"
    return reject(429, message, retry_after_ms=2000)


def observe(endpoint: Endpoint, ended: Observation) -> None:
    global observed
    observed = f"{ended.status or 0} {ended.retry_after_ms or 0}"
