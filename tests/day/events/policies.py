"""The swap of docs/guides/policies.md, and a policy that fails as in model-routing.md."""

from collections.abc import Awaitable, Callable

import aiohttp

from ..site import Site
from ..verdict import expect_equal

BALANCERS = ("round-robin", "least-connections", "prefix-cache", "bounded-hash")
# The model servers differ in their models, so they need one of these example policies.
MODEL_BALANCERS = ("by-model", "model-then-prefix")
# It routes by model too, and throws on a request that has the field `trap`.
THROWING_BALANCER = "fragile"

_MODELS_SLOT = "balancer/capability=llm"
_ODD_REQUESTS = 5


async def swap(site: Site, policy: str) -> None:
    """Replaces the balancer of all tasks and calls, and then that of the model servers."""
    await site.cluster.run(f"policy apply {policy} --soak 0 --wait")
    expect_equal("the active balancer", await _active(site, "balancer"), [policy])

    [current] = await _active(site, _MODELS_SLOT)
    [successor] = set(MODEL_BALANCERS) - {current}
    await route_models(site, successor)


async def throw(site: Site, model: str, ask_each_model: Callable[[], Awaitable[None]]) -> None:
    """Makes a policy with default flags throw. The servers report a request for another model."""
    [current] = await _active(site, _MODELS_SLOT)
    await site.cluster.run(f"policy apply {THROWING_BALANCER}.wasm --capability llm")

    # The site's load balancer would report these errors, so they go straight to a server.
    url = f"{site.cluster.servers[0].url}/v1/http/llm/v1/chat/completions"
    body = {"model": model, "messages": [{"role": "user", "content": "odd"}], "trap": True}
    headers = {"Authorization": f"Bearer {site.model_key}"}
    async with aiohttp.ClientSession(headers=headers) as session:
        for _ in range(_ODD_REQUESTS):
            async with session.post(url, json=body, ssl=site.balancer.tls()) as response:
                expect_equal("the status of an odd request", response.status, 500)

    await ask_each_model()
    expect_equal("the policy that threw", await _active(site, _MODELS_SLOT), [THROWING_BALANCER])
    await route_models(site, current)


async def route_models(site: Site, policy: str) -> None:
    flags = "--capability llm --soak 0 --wait"
    await site.cluster.run(f"policy apply {policy}.wasm {flags}")
    expect_equal("the model servers' balancer", await _active(site, _MODELS_SLOT), [policy])


async def _active(site: Site, slot: str) -> list[str]:
    listing = await site.cluster.run("policy ls")
    return [it["name"] for it in listing["policies"] if it["slot"] == slot]
