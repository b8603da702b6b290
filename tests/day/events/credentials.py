"""The procedures of docs/operate/rotation.md."""

from ..cluster import Cluster, replace_file
from ..site import Site
from ..verdict import Violation


async def rotate_token(site: Site) -> None:
    cluster = site.cluster
    former = cluster.token_name
    cluster.token_name = f"applications-{next(site.numbers)}"

    replace_file(cluster.token_file, await cluster.create_token(cluster.token_name))
    earlier = set(site.open_calls)
    await site.waits.until("the old token's calls", lambda: earlier.isdisjoint(site.open_calls))
    await cluster.run(f"token revoke {former}")


async def rotate_secret(site: Site) -> None:
    cluster = site.cluster
    former_root = cluster.ca_file.read_text().strip()

    rotation = await cluster.run("cluster secret rotate")
    replace_file(cluster.admin_token_file, rotation["admin_token"])
    await _hand_out_roots(cluster)

    await cluster.run("cluster secret rotate --phase issue")
    await cluster.run("cluster secret rotate --phase retire")
    await _hand_out_roots(cluster)

    if former_root in cluster.ca_file.read_text():
        raise Violation("ca.pem still has the retired root")


async def _hand_out_roots(cluster: Cluster) -> None:
    status = await cluster.run("cluster secret status")
    replace_file(cluster.ca_file, status["ca_pem"])
