"""Compares workflows of three sequential steps on Quorate, Temporal and DBOS.

The systems run one after the other. For each, this process is both the worker and the clients.
"""

import argparse
import asyncio
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from importlib.metadata import version
from pathlib import Path

import on_dbos
import on_quorate
import on_temporal
from report import Row, print_table, text
from workload import Measurement, Workflow, measure, percentile

Start = Callable[[Path, int], AbstractAsyncContextManager[Workflow]]

# Each system's name in `--only`, its name in the table, and the function that starts it.
SYSTEMS: list[tuple[str, str, Start]] = [
    ("quorate", "Quorate", on_quorate.start),
    ("temporal", "Temporal development server", on_temporal.start),
    (
        "temporal-local",
        "Temporal development server, local activities",
        partial(on_temporal.start, local=True),
    ),
    ("dbos", "DBOS", on_dbos.start),
]
PARTS = [part for part, _, _ in SYSTEMS] + ["scaling"]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="benches/workflows/run",
        description=__doc__,
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    add = parser.add_argument
    add("--only", default=",".join(PARTS), metavar="PART,...", help="parts to run")
    # A Quorate client watches up to 32 tasks, and polls for the results of any others.
    add("--clients", type=int, default=32, help="concurrent workflows")
    add("--seconds", type=float, default=10, help="length of a round")
    add("--rounds", type=int, default=3, help="rounds, of which the median is reported")
    add("--size", type=int, default=1000, help="steps and children, before multiplying by ten")
    # /tmp may be in memory, and PostgreSQL's user may be unable to reach target/.
    add("--folder", type=Path, default="/var/tmp", help="parent of the temporary data folders")
    add("--json", action="store_true", help="print one JSON object per row")
    add("--short", action="store_true", help="smoke test, whose numbers mean nothing")
    if parser.parse_args().short:
        parser.set_defaults(clients=4, seconds=0.2, rounds=1, size=3)
    options = parser.parse_args()
    options.only = options.only.split(",")
    if not set(options.only) <= set(PARTS):
        parser.error(f"--only takes these parts: {', '.join(PARTS)}")
    for name in ("clients", "seconds", "rounds", "size"):
        if not getattr(options, name) > 0:
            parser.error(f"--{name} must be positive")
    if not options.folder.is_dir():
        parser.error(f"--folder {options.folder} is not a directory")
    options.folder = options.folder.resolve()
    return options


def print_versions() -> None:
    for program in ("QUORATE", "TEMPORAL", "POSTGRES"):
        output = subprocess.check_output([os.environ[program], "--version"], text=True)
        print(f"- {output.strip()}")
    print(f"- Python {sys.version.split()[0]}", end="")
    print(f", temporalio {version('temporalio')}, dbos {version('dbos')}", flush=True)


async def measure_system(start: Start, options: argparse.Namespace) -> Measurement:
    with tempfile.TemporaryDirectory(prefix="workflows-", dir=options.folder) as folder:
        async with start(Path(folder), options.clients) as workflow:
            return await measure(workflow, options.clients, options.seconds, options.rounds)


def comparison_row(name: str, measured: Measurement, quorate: Measurement | None) -> Row:
    rate, latency = percentile(measured.rates, 50), percentile(measured.latencies, 50)
    return {
        "system": name,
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
        async with on_quorate.connect(Path(folder), options.clients) as client:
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
    if not options.json:
        print_versions()
    results = {}
    for part, name, start in SYSTEMS:
        if part in options.only:
            print(f"measuring {name}", file=sys.stderr)
            results[name] = asyncio.run(measure_system(start, options))
    rows = [
        comparison_row(name, measured, None if name == "Quorate" else results.get("Quorate"))
        for name, measured in results.items()
    ]
    if rows:
        print_table(rows, options.json)
    if "scaling" in options.only:
        print_table(asyncio.run(measure_scaling(options)), options.json)


if __name__ == "__main__":
    main()
