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
IDLE_SECONDS = 1
TIMEOUT_SECONDS = 1_800


class Row:
    """One binary's cluster and samples, for one thing."""

    def __init__(self, label: str, thing: str, cluster: Cluster) -> None:
        self._label = label
        self._thing = thing
        self._cluster = cluster
        self._size = 0
        # By operation, and then by size.
        self._micros: dict[str, dict[int, list[float]]] = defaultdict(lambda: defaultdict(list))

    async def grow(self, size: int) -> None:
        with closing(await self._cluster.connect()) as api:
            await THINGS[self._thing](self._cluster, api, range(self._size, size))
        self._size = size

    async def sample(self, clients: int, count: int) -> None:
        for name, operation in OPERATIONS.items():
            micros = await cpu_micros(self._cluster, operation, clients, count)
            self._micros[name][self._size].append(micros)

    async def finish(self) -> list[str]:
        """Measures the idle cluster, and returns the cells."""
        started = self._cluster.cpu_seconds()
        await asyncio.sleep(IDLE_SECONDS)
        idle = (self._cluster.cpu_seconds() - started) / IDLE_SECONDS

        cells = [self._thing, self._label]
        for by_size in self._micros.values():
            base, *grown = map(median, by_size.values())
            cells += [f"{base:,.0f}", " / ".join(f"{micros / base:.2f}" for micros in grown)]
        return [*cells, f"{idle * 100:.1f}"]


def print_row(cells: list[str]) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


async def measure(thing: str, options: argparse.Namespace) -> None:
    async with AsyncExitStack() as stack, asyncio.timeout(TIMEOUT_SECONDS):
        rows = []
        for label, binary in (("before", options.before), ("current", options.binary)):
            if binary is None:
                continue
            cluster = await stack.enter_async_context(start(binary, options.nodes))
            if await is_supported(cluster, thing):
                rows.append(Row(label, thing, cluster))

        for factor in FACTORS:
            for row in rows:
                await row.grow(options.base * factor)
            # The binaries take turns, so that a change in the machine's speed affects both.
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
        ("--operations", 2_000, "operations in a sample"),
        ("--rounds", 3, "samples, of which the median counts"),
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
