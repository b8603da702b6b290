"""Compares workflows of three sequential steps on Quorate, Restate, Temporal and DBOS.

The systems run one after the other. For each, one process is both the worker and the clients.
"""

import argparse
import asyncio
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from importlib.metadata import version
from pathlib import Path

import in_node
import on_dbos
import on_quorate
import on_restate
import on_temporal
from report import Row, print_table, text
from workload import ClosedLoop, Measurement, Workflow, closed_loop, measure, percentile

Start = Callable[[Path, int], AbstractAsyncContextManager[ClosedLoop]]


@dataclass(frozen=True)
class System:
    # The name in `--only`.
    part: str
    title: str
    start: Start
    # The part that measures Quorate in the same language.
    baseline: str | None = "quorate"


def in_python(start: Callable[[Path, int], AbstractAsyncContextManager[Workflow]]) -> Start:
    @asynccontextmanager
    async def started(folder: Path, concurrency: int) -> AsyncIterator[ClosedLoop]:
        async with start(folder, concurrency) as workflow:
            yield partial(closed_loop, workflow)

    return started


SYSTEMS = [
    System("quorate", "Quorate", in_python(on_quorate.start), baseline=None),
    System(
        "restate",
        "Restate, Hypercorn",
        in_python(partial(on_restate.start, serve=on_restate.with_hypercorn)),
    ),
    System(
        "restate-granian",
        "Restate, Granian",
        in_python(partial(on_restate.start, serve=on_restate.with_granian)),
    ),
    System("temporal", "Temporal development server", in_python(on_temporal.start)),
    System(
        "temporal-local",
        "Temporal development server, local activities",
        in_python(partial(on_temporal.start, local=True)),
    ),
    System("dbos", "DBOS", in_python(on_dbos.start)),
    System("quorate-ts", "Quorate, TypeScript", in_node.quorate, baseline=None),
    System("restate-ts", "Restate, TypeScript", in_node.restate, baseline="quorate-ts"),
]
PARTS = [system.part for system in SYSTEMS] + ["scaling"]


def counts(listed: str) -> list[int]:
    numbers = [int(number) for number in listed.split(",")]
    if min(numbers) <= 0:
        raise argparse.ArgumentTypeError("must be positive")
    return numbers


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="benches/workflows/run",
        description=__doc__,
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    add = parser.add_argument
    add("--only", default=",".join(PARTS), metavar="PART,...", help="parts to run")
    add("--clients", type=counts, default="32,256", metavar="N,...", help="concurrent workflows")
    add("--seconds", type=float, default=10, help="length of a round")
    add("--rounds", type=int, default=3, help="rounds, of which the median is reported")
    add("--size", type=int, default=1000, help="steps and children, before multiplying by ten")
    # /tmp may be in memory, and PostgreSQL's user may be unable to reach target/.
    add("--folder", type=Path, default="/var/tmp", help="parent of the temporary data folders")
    add("--json", action="store_true", help="print one JSON object per row")
    add("--short", action="store_true", help="smoke test, whose numbers mean nothing")
    if parser.parse_args().short:
        parser.set_defaults(clients="4", seconds=0.2, rounds=1, size=3)
    options = parser.parse_args()
    options.only = options.only.split(",")
    if not set(options.only) <= set(PARTS):
        parser.error(f"--only takes these parts: {', '.join(PARTS)}")
    for name in ("seconds", "rounds", "size"):
        if not getattr(options, name) > 0:
            parser.error(f"--{name} must be positive")
    if not options.folder.is_dir():
        parser.error(f"--folder {options.folder} is not a directory")
    options.folder = options.folder.resolve()
    return options


def print_versions(as_json: bool) -> None:
    def of_program(program: str) -> str:
        return subprocess.check_output([program, "--version"], text=True).strip()

    programs = ("QUORATE", "RESTATE", "TEMPORAL", "POSTGRES")
    lines = [of_program(os.environ[program]) for program in programs]

    packages = ("restate-sdk", "hypercorn", "granian", "temporalio", "dbos")
    installed = ", ".join(f"{package} {version(package)}" for package in packages)
    lines.append(f"Python {sys.version.split()[0]}, {installed}")

    sdk = "@restatedev/restate-sdk"
    manifest = Path(os.environ["NODE_PROGRAMS"], "node_modules", sdk, "package.json").read_text()
    lines.append(f"Node.js {of_program('node')}, {sdk} {json.loads(manifest)['version']}")

    if as_json:
        print_table([{"versions": "; ".join(lines)}], as_json)
    else:
        print("\n".join(f"- {line}" for line in lines), flush=True)


async def measure_system(start: Start, clients: int, options: argparse.Namespace) -> Measurement:
    with tempfile.TemporaryDirectory(prefix="workflows-", dir=options.folder) as folder:
        async with start(Path(folder), clients) as run:
            return await measure(run, clients, options.seconds, options.rounds)


def compare(clients: int, options: argparse.Namespace) -> list[Row]:
    results: dict[str, Measurement] = {}
    rows = []
    for system in SYSTEMS:
        if system.part not in options.only:
            continue

        print(f"measuring {system.title} with {clients} clients", file=sys.stderr)
        results[system.part] = asyncio.run(measure_system(system.start, clients, options))
        baseline = results.get(system.baseline) if system.baseline else None
        rows.append(comparison_row(system.title, clients, results[system.part], baseline))
    return rows


def comparison_row(
    name: str, clients: int, measured: Measurement, quorate: Measurement | None
) -> Row:
    rate, latency = percentile(measured.rates, 50), percentile(measured.latencies, 50)
    return {
        "system": name,
        "clients": clients,
        "workflows/s": rate,
        "range": f"{text(min(measured.rates))}–{text(max(measured.rates))}",
        "samples": len(measured.latencies),
        "p50 ms": latency * 1000,
        "p99 ms": percentile(measured.latencies, 99) * 1000,
        "Quorate's throughput ×": percentile(quorate.rates, 50) / rate if quorate else None,
        "Quorate's p50 ×": percentile(quorate.latencies, 50) / latency if quorate else None,
    }


async def measure_scaling(options: argparse.Namespace) -> list[Row]:
    size = options.size
    # Each case has a name, a function that times it, a count, and the index of its baseline.
    cases = [
        (f"{size:,} key writes", on_quorate.time_writes, size, None),
        (f"{size:,} steps", on_quorate.time_steps, size, 0),
        (f"{10 * size:,} steps", on_quorate.time_steps, 10 * size, 1),
        (f"{size:,} children", on_quorate.time_children, size, None),
        (f"{10 * size:,} children", on_quorate.time_children, 10 * size, 3),
    ]
    with tempfile.TemporaryDirectory(prefix="workflows-", dir=options.folder) as folder:
        async with on_quorate.connect(Path(folder), options.clients[0]) as client:
            # The warm-up waits for the worker's registration, and opens the connections.
            await on_quorate.time_children(client, size)
            rounds = [
                [await time_case(client, count) for _, time_case, count, _ in cases]
                for _ in range(options.rounds)
            ]
    rows: list[Row] = []
    for index, (name, _, count, base) in enumerate(cases):
        milliseconds = percentile([times[index] for times in rounds], 50) * 1000
        ratios = [times[index] / times[base] for times in rounds if base is not None]
        rows.append(
            {
                "Quorate": name,
                "ms": milliseconds,
                "ms each": milliseconds / count,
                "baseline": None if base is None else cases[base][0],
                "× baseline": percentile(ratios, 50) if ratios else None,
            }
        )
    return rows


def main() -> None:
    options = parse_options()
    # SIGTERM must stop the servers as Ctrl-C does. A shell's background job ignores SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    print_versions(options.json)

    if rows := [row for clients in options.clients for row in compare(clients, options)]:
        print_table(rows, options.json)
        if not options.json:
            print("\nThe samples, p50 and p99 are those of a lone workflow, with one client.")

    if "scaling" in options.only:
        print_table(asyncio.run(measure_scaling(options)), options.json)


if __name__ == "__main__":
    main()
