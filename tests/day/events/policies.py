"""The swap of docs/guides/policies.md."""

from ..site import Site
from ..verdict import expect_equal

BALANCERS = ("round-robin", "least-connections", "prefix-cache", "bounded-hash")


async def swap(site: Site, policy: str) -> None:
    """Replaces the balancer of all tasks and calls."""
    await site.cluster.run(f"policy apply {policy} --soak 0 --wait")

    listing = await site.cluster.run("policy ls")
    active = [it["name"] for it in listing["policies"] if it["slot"] == "balancer"]
    expect_equal("the active balancer", active, [policy])
