"""Measures the servers' CPU time per operation while one unrelated thing grows a hundredfold."""

import argparse
import asyncio
from collections import defaultdict
from contextlib import AsyncExitStack, closing
from pathlib import Path
from statistics import median

from cluster import Cluster, start
from operations import OPERATIONS, cpu_micros
from things import THINGS, is_supported

FACTORS = (1, 10, 100)
# An idle reader of events repeats its request at this interval.
IDLE_SECONDS = 3
TIMEOUT_SECONDS = 1_800


class Row:
    """One binary's samples for one thing, from a cluster of each size."""

    def __init__(self, label: str, thing: str, clusters: list[Cluster]) -> None:
        self._label = label
        self._thing = thing
        self._clusters = clusters
        # By operation, then by round, and then by size.
        self._micros: dict[str, list[list[float]]] = defaultdict(list)

    async def grow(self, base: int) -> None:
        for cluster, factor in zip(self._clusters, FACTORS, strict=True):
            with closing(await cluster.connect()) as api:
                await THINGS[self._thing](cluster, api, range(base * factor))

    async def sample(self, clients: int, count: int) -> None:
        """The sizes take turns, so that a change in the machine's speed affects all of them."""
        for name, operation in OPERATIONS.items():
            by_size = [await cpu_micros(one, operation, clients, count) for one in self._clusters]
            self._micros[name].append(by_size)

    async def finish(self) -> list[str]:
        """Measures the largest cluster while it is idle, and returns the cells."""
        largest = self._clusters[-1]
        started = largest.cpu_seconds()
        await asyncio.sleep(IDLE_SECONDS)
        idle = (largest.cpu_seconds() - started) / IDLE_SECONDS

        cells = [self._thing, self._label]
        for rounds in self._micros.values():
            grown = range(1, len(FACTORS))
            ratios = [median(micros[size] / micros[0] for micros in rounds) for size in grown]
            cells.append(f"{median(micros[0] for micros in rounds):,.0f}")
            cells.append(" / ".join(f"{ratio:.2f}" for ratio in ratios))
        return [*cells, f"{idle * 100:.1f}"]


def print_row(cells: list[str]) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


async def measure(thing: str, options: argparse.Namespace) -> None:
    async with AsyncExitStack() as stack, asyncio.timeout(TIMEOUT_SECONDS):
        rows = []
        for label, binary in (("before", options.before), ("current", options.binary)):
            if binary is None:
                continue
            clusters = [
                await stack.enter_async_context(start(binary, options.nodes)) for _ in FACTORS
            ]
            if await is_supported(clusters[0], thing):
                rows.append(Row(label, thing, clusters))

        for row in rows:
            await row.grow(options.base)
        for row in rows * options.rounds:
            await row.sample(options.clients, options.operations)

        for row in rows:
            print_row(await row.finish())


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="benches/scaling/run", description=__doc__)
    parser.add_argument("things", nargs="*", metavar="THING", help=", ".join(THINGS))
    parser.add_argument("--binary", type=Path, required=True, help="overrides QUORATE")
    parser.add_argument("--before", type=Path, help="an older binary, measured in the same run")
    for flag, default, meaning in (
        ("--base", 10, "the first size; at most 10 for quotas and schedules"),
        ("--nodes", 1, "servers in a cluster"),
        ("--clients", 8, "concurrent clients"),
        ("--operations", 400, "operations in a sample"),
        ("--rounds", 9, "samples, of which the median counts"),
    ):
        parser.add_argument(flag, type=positive, default=default, help=f"{meaning} ({default})")

    options = parser.parse_args()
    for thing in options.things:
        if thing not in THINGS:
            parser.error(f"unknown thing `{thing}`; expected one of {', '.join(THINGS)}")
    for binary in (options.binary, options.before):
        if binary and not binary.is_file():
            parser.error(
                f"cannot run {binary}; run `cargo build --release`, or name another binary"
            )
    return options


def main() -> None:
    options = parse_options()
    sizes = " / ".join(f"{options.base * factor:,}" for factor in FACTORS[1:])
    columns = [cell for name in OPERATIONS for cell in (f"{name}, µs", f"× at {sizes}")]
    print_row([f"grows from {options.base:,}", "binary", *columns, "idle CPU, %"])
    print("|---|---|" + "--:|" * (len(columns) + 1))

    for thing in options.things or THINGS:
        asyncio.run(measure(thing, options))


if __name__ == "__main__":
    main()
