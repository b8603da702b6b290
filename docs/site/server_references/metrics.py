"""Builds metrics.md from the scrapes of real nodes.

Some metrics, and the labels of others, appear only after certain traffic. `_send_traffic` causes
it. The page is written once the nodes have shown every metric that the Rust sources name.
"""

import re
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from .cluster import LocalNodes, Node, NotYet
from .pages import ROOT, SourceError, code_list, document, paragraph, rust_sources, table

# These strings look like metrics, but are log targets.
_LOG_TARGETS = {"quorate_audit", "quorate_intent"}

# No built-in policy rejects a request, so no scrape has a sample of this metric.
_UNSAMPLED = {"quorate_routed_rejections_total": ("namespace", "capability", "status")}

# The sections for the metrics of one node, each with the starts of its names after `quorate_`.
_SECTIONS = {
    "Health": "ready build_ certificate_ clock_ kernel_ links_",
    "Stalled work": "task_queues_unserved runs_ deployments_ rollouts_",
    "API": "api_",
    "Calls and routing": "call assignments_ routed_ broadcasts_ mailbox_",
    "Policies and plugins": "policy_ component_",
    "Failure handling": "failure_ breaker nodes_isolated",
    "Raft": "raft_",
    "Storage": "disk_ log_ fsync_ store_ blobs_ archive_ last_backup_",
    "Transport": "transport_",
    "Gossip keys": "gossip_",
    "Council": "council_",
    "Process": "process_",
}

_INTRODUCTION = """\
This page lists every metric of `GET /metrics`. [Metrics and traces](../operate/observability.md) \
sets up Prometheus, and has queries and notes for these metrics. A histogram has the series \
`NAME_bucket`, `NAME_sum` and `NAME_count`."""

_CLUSTER = """\
Every server reports these metrics for the whole cluster, so combine the servers with `max`. \
`GET /metrics?scope=cluster` returns only these and `quorate_build_info`. In the other \
sections, each node reports what it sees itself."""


@dataclass
class Family:
    help: str
    type: str = ""
    # None until a sample has shown the labels.
    labels: tuple[str, ...] | None = None


def parse(scrape: str, families: dict[str, Family]) -> None:
    """Adds the families of a page in the Prometheus text format."""
    family = Family("")
    for line in scrape.splitlines():
        if line.startswith("# HELP "):
            name, text = line.removeprefix("# HELP ").split(" ", 1)
            family = families.setdefault(name, Family(text, labels=_UNSAMPLED.get(name)))
        elif line.startswith("# TYPE "):
            family.type = line.split()[-1]
        elif line:
            labels = re.findall(r'(\w+)="(?:[^"\\]|\\.)*"', line)
            family.labels = tuple(label for label in labels if label != "le")


def _names_in_source() -> set[str]:
    """Returns a pattern for each metric. A name from `format!` has a wildcard."""
    names = set()
    for path, text in rust_sources("host"):
        if not path.is_relative_to(ROOT / "host/cli"):
            names.update(re.findall(r'"((?:quorate|process)_[a-z0-9_{}]+)"', text))
    return {re.sub(r"\{\w*\}", ".+", name) for name in names - _LOG_TARGETS}


class _Backend(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"ok")

    def log_message(self, format: str, *args: object) -> None:
        pass


def _send_traffic(nodes: LocalNodes, entry: Node) -> None:
    nodes.run("quota", "set", "sample", "--queue", "default", "--running", "1")
    nodes.run("policy", "apply", "round-robin")

    with ThreadingHTTPServer(("127.0.0.1", 0), _Backend) as backend:
        threading.Thread(target=backend.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{backend.server_port}"
        try:
            nodes.start("agent", "proxy", url, "--capability", "web")
            nodes.wait_for(lambda: entry.get("/v1/http/web/"))
        finally:
            backend.shutdown()


def _scrape(nodes: LocalNodes, cluster: list[Node]) -> dict[str, Family]:
    _send_traffic(nodes, cluster[0])
    scraped = [*cluster, nodes.tls_node()]
    expected = _names_in_source()
    families: dict[str, Family] = {}

    def scrape_all() -> None:
        # A node counts a policy's failures only once the policy has routed a call there.
        nodes.run("call", "echo", "--input", "hello")
        for node in scraped:
            parse(node.get("/metrics"), families)

        sampled = [name for name, family in families.items() if family.labels is not None]
        missing = {name for name in expected if not any(re.fullmatch(name, it) for it in sampled)}
        missing.update(families.keys() - sampled)
        if missing:
            raise NotYet(
                f"no node has a sample of {', '.join(sorted(missing))}; "
                f"rebuild the binary, or send traffic that causes one in {__file__}"
            )

    nodes.wait_for(scrape_all)
    return families


def _section(name: str) -> str:
    for title, starts in _SECTIONS.items():
        if name.removeprefix("quorate_").startswith(tuple(starts.split())):
            return title
    raise SourceError(f"the metric {name} has no section; add it to _SECTIONS in {__file__}")


def page(nodes: LocalNodes, cluster: list[Node]) -> str:
    families = _scrape(nodes, cluster)

    shared: dict[str, Family] = {}
    parse(cluster[0].get("/metrics?scope=cluster"), shared)
    del shared["quorate_build_info"]

    def listing(names: list[str]) -> str:
        rows = []
        for name in sorted(names):
            family = families[name]
            rows.append([f"`{name}`", family.type, code_list(family.labels or ()), family.help])
        return table(["Metric", "Type", "Labels", "Meaning"], rows)

    blocks = [paragraph(_INTRODUCTION), "## Tasks, agents and nodes", paragraph(_CLUSTER)]
    blocks.append(listing(list(shared)))
    for title in _SECTIONS:
        names = [name for name in families if name not in shared and _section(name) == title]
        blocks += [f"## {title}", listing(names)]
    return document("Metrics", "the help texts of /metrics", blocks)
