"""The swap of docs/guides/policies.md."""

from ..site import Site
from ..verdict import expect_equal

BALANCERS = ("round-robin", "least-connections", "prefix-cache", "bounded-hash")
# The model servers differ in their models, so they need one of these example policies.
MODEL_BALANCERS = ("by-model", "model-then-prefix")

_MODELS_SLOT = "balancer/capability=llm"


async def swap(site: Site, policy: str) -> None:
    """Replaces the balancer of all tasks and calls, and then that of the model servers."""
    await site.cluster.run(f"policy apply {policy} --soak 0 --wait")
    expect_equal("the active balancer", await _active(site, "balancer"), [policy])

    [current] = await _active(site, _MODELS_SLOT)
    [successor] = set(MODEL_BALANCERS) - {current}
    await route_models(site, successor)


async def route_models(site: Site, policy: str) -> None:
    flags = "--capability llm --on-error reject --soak 0 --wait"
    await site.cluster.run(f"policy apply {policy}.wasm {flags}")
    expect_equal("the model servers' balancer", await _active(site, _MODELS_SLOT), [policy])


async def _active(site: Site, slot: str) -> list[str]:
    listing = await site.cluster.run("policy ls")
    return [it["name"] for it in listing["policies"] if it["slot"] == slot]
