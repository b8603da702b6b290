"""The rest of each library against a node of a later release, which the proxy imitates.

The other cases already run every worker against such a node.
"""

import json
import subprocess
from typing import Any

from ..api import expect
from ..newer import REWORDED, UNKNOWN_FIELD
from ..table import NO_NETWORK, case
from ..trial import Trial

IN_THE_TOUR = "the command line uses the Rust library; the tour covers this one"


@case(rust="the next case covers the Rust library, through the command line", hosted=NO_NETWORK)
def library_reads_every_kind_of_response(t: Trial) -> None:
    """The tour, which is in `workers/`, makes its own assertions."""
    worker = t.worker(tour=True, UNKNOWN_FIELD=UNKNOWN_FIELD, REWORDED=REWORDED)
    expect(t.exit_status(worker), 0)


@case(python=IN_THE_TOUR, typescript=IN_THE_TOUR, hosted=NO_NETWORK)
def command_line_reads_every_kind_of_response(t: Trial) -> None:
    """The `kv` commands are missing, because they use the native stream, which has no JSON."""
    env = t.env | {"QUORATE_URL": ",".join(t.proxy.urls), "QUORATE_TIMEOUT": f"{t.timeout:g}"}

    def run(line: str, status: int = 0) -> Any:
        arguments = [t.cluster.quorate, *line.split(), "-o", "json"]
        ended = subprocess.run(arguments, env=env, capture_output=True, text=True, check=False)
        assert ended.returncode == status, (
            f"`{line}` exited with {ended.returncode}: {ended.stderr}"
        )
        return ended.stdout

    t.worker()
    id = json.loads(run("task submit --capability plain --input a --fairness-key k"))["id"]
    t.complete(t.job(id))
    expect(json.loads(run(f"task get {id}"))["result"], {"text": "done"})
    for verb in ("why", "watch", "tree", "journal"):
        run(f"task {verb} {id}")

    run("schedule add nightly --cron @daily --capability plain --overlap skip")
    run("quota set tenants --key k --running 2")
    run("gossip put app/colour blue")
    for line, text in (
        ("task ls", id),
        ("schedule ls", "nightly"),
        ("quota ls", "tenants"),
        ("queue ls", "default"),
        ("gossip get app/colour", "blue"),
        ("agent ls", t.namespace),
        ("swarm ls", "all"),
        ("cluster status", "voters"),
    ):
        assert text in run(line), f"`{line}` does not show {text}"

    run("task get t00000000ffffffff", status=3)
    run("schedule add nightly --cron @hourly --capability plain", status=4)
