"""Selects the headline figures from the recorded tables, and skips those that are not recorded."""

from collections.abc import Iterator
from typing import NamedTuple

from summary.recorded import Figure, Results, Row, Table

# The sections that this module reads.
SECTIONS = ("nats", "swarms", "workflows", "etcd", "failover", "swaps", "backlog")

NATS_WORKLOADS = {
    "calls": "Calls",
    "remote": "Remote calls",
    "external": "Calls to external workers",
    "pipelined": "Pipelined calls",
    "tasks": "Single tasks",
    "exchange": "Tasks through exchanges",
    "synced": "Tasks with fsync on both sides",
    "library": "Tasks through the client library",
    "batches": "Tasks in batches",
}
WORKFLOW_PEERS = {
    "Restate, Hypercorn": ("Restate", "Workflows, Python with Hypercorn"),
    "Restate, Granian": ("Restate", "Workflows, Python with Granian"),
    "Restate, TypeScript": ("Restate", "Workflows, TypeScript"),
    "Temporal development server": ("Temporal", "Workflows, development server"),
    "Temporal development server, local activities": ("Temporal", "Workflows, local activities"),
    "DBOS": ("DBOS", "Workflows"),
}
# Quorate's row, etcd's row, and the row of their ratios, which is below Quorate's.
STREAM = ("Quorate, stream", "etcd", "× etcd")
HTTP = ("Quorate, HTTP", "etcd", "× etcd")
BATCHES = ("Quorate, batches of 64", "etcd, transactions of 64", "× etcd transactions")
PUT_WORKLOADS = (
    ("Puts, 1 client", "1", STREAM),
    ("Puts, 64 clients", "64", STREAM),
    ("Puts over HTTP, 64 clients", "64", HTTP),
    ("Puts in batches, 64 clients", "64", BATCHES),
)
PUT_SERIES = ("Quorate, stream", "Quorate, HTTP", "etcd")
PUT_HEADER = "puts/s (p50 / p99 ms) by clients"
MEMORY_ROWS = {
    "idle node with no agents: RSS, MiB": ("Memory of an idle node", "MiB"),
    "1,000,000 queued: RSS at rest, MiB": ("Memory with a million queued tasks", "MiB"),
    "RSS after the restart, MiB": ("Memory after a restart with that backlog", "MiB"),
    "restart after killing all nodes, s": ("Restart of all nodes with that backlog", "s"),
    "3,000,000 finished: RSS, MiB": ("Memory after three million finished tasks", "MiB"),
}


class Speed(NamedTuple):
    per_second: Figure
    p50_ms: Figure | None = None


class Comparison(NamedTuple):
    peer: str
    workload: str
    ours: Speed
    theirs: Speed
    ratio: Figure


class Timing(NamedTuple):
    name: str
    p50_ms: Figure
    p99_ms: Figure


def comparisons(results: Results) -> list[Comparison]:
    return [*_nats(results), *_broadcasts(results), *_workflows(results), *_puts(results)]


def _compare(
    peer: str, workload: str, ours: Speed | None, theirs: Speed | None, ratio: Figure | None
) -> Iterator[Comparison]:
    if ours and theirs and ratio:
        yield Comparison(peer, workload, ours, theirs, ratio)


def _speed(row: Row | None, column: str) -> Speed | None:
    if row and (rate := row.figure(column)):
        return Speed(rate, row.figure("p50 ms"))
    return None


def _nats(results: Results) -> Iterator[Comparison]:
    table = results.table("nats", "workload")
    for key, workload in NATS_WORKLOADS.items():
        if row := table.row(key, "Quorate"):
            ours, theirs = _speed(row, "per second"), _speed(table.row(key, "NATS"), "per second")
            yield from _compare("NATS", workload, ours, theirs, row.figure("× NATS"))


def _broadcasts(results: Results) -> Iterator[Comparison]:
    table = results.table("swarms", "measurement")
    for members in ("external", "hosted"):
        for window in (1, 128):
            ours, theirs, ratio = (
                table.figure(f"{name}, window {window}", "value or p50")
                for name in (
                    f"{members} members: deliveries/s",
                    "NATS deliveries/s",
                    f"{members} members: × NATS",
                )
            )
            if ours and theirs:
                workload = f"Broadcasts, {members}, window {window}"
                yield from _compare("NATS", workload, Speed(ours), Speed(theirs), ratio)


def _workflows(results: Results) -> Iterator[Comparison]:
    table = results.table("workflows", "system")
    for key, (peer, workload) in WORKFLOW_PEERS.items():
        our_key = "Quorate, TypeScript" if key.endswith("TypeScript") else "Quorate"
        ours = _speed(table.row(our_key), "workflows/s")
        theirs = _speed(table.row(key), "workflows/s")
        yield from _compare(
            peer, workload, ours, theirs, table.figure(key, "Quorate's throughput ×")
        )


def _put_speed(table: Table, key: str, clients: str) -> Speed | None:
    row = table.row(key)
    # The numbers of clients are an option of the benchmark.
    figures = row.figures(clients, "N (N / N)") if row and clients in row.cells else []
    return Speed(figures[0], figures[1]) if figures else None


def _puts(results: Results) -> Iterator[Comparison]:
    table = results.table("etcd", PUT_HEADER)
    for workload, clients, (our_key, their_key, ratio_key) in PUT_WORKLOADS:
        ours, theirs = _put_speed(table, our_key, clients), _put_speed(table, their_key, clients)
        if ours and theirs:
            ratio = table.after(our_key).figure(ratio_key, clients)
            yield from _compare("etcd", workload, ours, theirs, ratio)


def put_rates(results: Results) -> dict[str, dict[str, Figure]]:
    """Returns the single puts per second, by the number of clients and then by system."""
    table = results.table("etcd", PUT_HEADER)
    return {
        clients: {
            key: speed.per_second
            for key in PUT_SERIES
            if (speed := _put_speed(table, key, clients))
        }
        for row in table.rows[:1]
        for clients in list(row.cells)[1:]
    }


def _timing(name: str, row: Row) -> Iterator[Timing]:
    p50, p99 = row.figure("p50 ms"), row.figure("p99 ms")
    if p50 and p99:
        yield Timing(name, p50, p99)


def failovers(results: Results, profile: str) -> Iterator[Timing]:
    for row in results.table("failover", "profile").rows:
        if row.name == profile:
            yield from _timing(f"leader {row.cell('leader')}", row)


def swaps(results: Results) -> Iterator[Timing]:
    for row in results.table("swaps", "nodes").rows:
        yield from _timing(f"{row.cell('operation')} on {row.name} nodes", row)


def memory(results: Results) -> Iterator[tuple[str, str]]:
    """Yields each measurement's name, and its value with the unit."""
    table = results.table("backlog", "measurement")
    for key, (name, unit) in MEMORY_ROWS.items():
        if figure := table.figure(key, "value"):
            yield name, f"{figure.text} {unit}"
