"""The procedures of docs/operate/members.md."""

from ..cluster import Server
from ..site import Site


async def restart(site: Site, server: Server) -> None:
    await site.processes.terminate(server.process)
    await site.cluster.start(server)
    await _await_readiness(site, server)


async def drain_and_restart(site: Site, server: Server) -> None:
    await site.cluster.run(f"node drain {server.id}")
    await restart(site, server)
    await site.cluster.run(f"node drain {server.id} --undo")


async def replace(site: Site, server: Server) -> None:
    """The new node takes the old one's addresses, so that the clients' URLs stay valid."""
    cluster = site.cluster

    async def is_down() -> bool:
        listing = await cluster.run("cluster member ls")
        return any(it["node"] == server.id and it["status"] == "down" for it in listing["members"])

    await site.processes.terminate(server.process)
    await site.waits.until(f"{server.name} to be listed as down", is_down)
    await cluster.run(f"cluster member remove {server.id}")

    await cluster.join(server)
    await cluster.await_voters()
    await _await_readiness(site, server)


async def _await_readiness(site: Site, server: Server) -> None:
    await site.waits.until(f"{server.name} to be ready", lambda: site.balancer.check(server))
