"""Compares Quorate with sglang-router and nginx in front of mock model servers.

`cache` replays a trace through each router in turn, and counts the blocks of its prompts that the
servers find in their caches. `latency` times the first byte of a reply through each router.
"""

import argparse
import asyncio
import json
import math
import os
import platform
import signal
import subprocess
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from importlib.metadata import version
from pathlib import Path

import client
import routers
from client import Body, Entry, Reply, ReplyError
from routers import Processes, StartError
from traces import SERVERS, Request, TraceError, pooled_hits, read_trace

Row = Mapping[str, str | float | None]
Start = Callable[[Processes, Sequence[str]], list[Entry]]

PARTS = ("cache", "latency")
PREFIX_CACHE = "Quorate, `prefix-cache`, 3 entry nodes"
SYSTEMS: dict[str, Start] = {
    PREFIX_CACHE: partial(routers.quorate, policy="prefix-cache"),
    "Quorate, default policy, 3 entry nodes": partial(routers.quorate, policy=None),
    "sglang-router, 1 instance": partial(routers.sglang_routers, count=1),
    "sglang-router, 3 instances": partial(routers.sglang_routers, count=3),
}
# The prompt has 8 KiB.
LATENCY_REQUEST = Request(arrival_seconds=0, blocks=[0, 1, 2, 3], output_tokens=1)


def positive(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"expected a positive integer, but got `{text}`")
    return int(text)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="benches/llm/run",
        description=__doc__,
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    add = parser.add_argument
    add("trace", type=Path, help="JSON lines in Mooncake's format, plain or compressed with xz")
    add("--only", choices=PARTS, help="run one part")
    add("--only-prefix-cache", action="store_true", help="leave the other routers out of `cache`")
    add("--requests", type=positive, help="replay only this many requests")
    add("--speed-up", type=positive, default=60, help="divisor of all arrival and service times")
    add("--rounds", type=positive, default=2000, help="requests per router in `latency`")
    add("--seed", type=int, default=1, help="seed for the choice of entries")
    add("--json", action="store_true", help="print one JSON object per row")
    return parser.parse_args()


def replay_through(
    start: Start, trace: Sequence[Request], bodies: Iterable[Body], options: argparse.Namespace
) -> list[tuple[Reply, float]]:
    """Replays a trace through a new router, to servers with empty caches."""
    with ExitStack() as stack:
        processes = Processes(stack)
        entries = start(processes, routers.model_servers(processes, SERVERS, options.speed_up))
        return asyncio.run(client.replay(trace, bodies, entries, options.speed_up, options.seed))


def compare_caches(trace: Sequence[Request], options: argparse.Namespace) -> list[Row]:
    names = [PREFIX_CACHE] if options.only_prefix_cache else list(SYSTEMS)
    results = {}
    for name in names:
        print(f"replaying through {name}", file=sys.stderr)
        results[name] = replay_through(SYSTEMS[name], trace, map(client.plain_chat, trace), options)

    blocks = sum(len(request.blocks) for request in trace)
    pooled = pooled_hits(trace)
    ours = sum(reply.hits for reply, _ in results[PREFIX_CACHE])

    def row(name: str, hits: int, result: Sequence[tuple[Reply, float]]) -> Row:
        replies = [reply for reply, _ in result]
        delays = [delay for _, delay in result]
        return {
            "routing": name,
            "blocks in cache %": 100 * hits / blocks,
            "× pooled": ratio(hits, pooled),
            "`prefix-cache`'s hits ×": ratio(ours, hits),
            "busiest ÷ mean, requests": imbalance(replies, lambda _: 1),
            "busiest ÷ mean, work": imbalance(replies, lambda reply: reply.work_seconds),
            "p99 delay ms": 1000 * percentile(delays, 99) if delays else None,
        }

    rows = [row("One pooled cache (computed)", pooled, [])]
    for name, result in results.items():
        rows.append(row(name, sum(reply.hits for reply, _ in result), result))
    return rows


def compare_latencies(options: argparse.Namespace) -> list[Row]:
    print("timing first bytes", file=sys.stderr)
    with ExitStack() as stack:
        processes = Processes(stack)
        [upstream] = routers.model_servers(processes, 1, speed_up=math.inf)
        nodes = routers.quorate(processes, [upstream], policy="prefix-cache")
        entries = {
            "Direct": Entry(upstream),
            "nginx": routers.nginx(processes, upstream),
            "sglang-router": routers.sglang_routers(processes, [upstream], count=1)[0],
            "Quorate, entering at the proxy's node": nodes[0],
            "Quorate, entering at another node": nodes[1],
        }
        timing = client.time_first_bytes(entries, LATENCY_REQUEST, options.rounds, options.seed)
        samples = asyncio.run(timing)

    def milliseconds(name: str, percent: int) -> float:
        return 1000 * percentile(samples[name], percent)

    return [
        {
            "first byte": name,
            "p50 ms": milliseconds(name, 50),
            "p99 ms": milliseconds(name, 99),
            "added p50 ms": milliseconds(name, 50) - milliseconds("Direct", 50),
            "added p99 ms": milliseconds(name, 99) - milliseconds("Direct", 99),
        }
        for name in samples
    ]


def ratio(dividend: float, divisor: float) -> float | None:
    return dividend / divisor if divisor else None


def imbalance(replies: Sequence[Reply], weigh: Callable[[Reply], float]) -> float | None:
    """Divides the busiest server's load by the mean of all servers, including the idle ones."""
    loads = [0.0] * SERVERS
    for reply in replies:
        loads[reply.server] += weigh(reply)
    return ratio(max(loads), sum(loads) / SERVERS)


def percentile(samples: Sequence[float], percent: int) -> float:
    return sorted(samples)[math.ceil(len(samples) * percent / 100) - 1]


def print_versions() -> None:
    for command in ([os.environ["QUORATE"], "--version"], [os.environ["NGINX_BINARY"], "-v"]):
        print("-", subprocess.check_output(command, stderr=subprocess.STDOUT, text=True).strip())
    print(f"- sglang-router {version('sglang-router')}")
    print(f"- Python {platform.python_version()}, aiohttp {version('aiohttp')}")


def print_table(rows: Sequence[Row], as_json: bool) -> None:
    def text(cell: str | float | None) -> str:
        return f"{cell:,.2f}" if isinstance(cell, float) else str(cell or "-")

    if as_json:
        lines = [json.dumps({"bench": "llm", **row}, ensure_ascii=False) for row in rows]
    else:
        lines = ["", f"| {' | '.join(rows[0])} |", "|---|" + "---:|" * (len(rows[0]) - 1)]
        lines += [f"| {' | '.join(map(text, row.values()))} |" for row in rows]
    print("\n".join(lines), flush=True)


def main(options: argparse.Namespace) -> None:
    trace = read_trace(options.trace, options.requests)
    if not options.json:
        print_versions()
        print(f"- {options.trace.name}: {len(trace):,} requests, sped up {options.speed_up} times")

    if options.only != "latency":
        print_table(compare_caches(trace, options), options.json)
    if options.only != "cache":
        print_table(compare_latencies(options), options.json)


if __name__ == "__main__":
    # Unwinds the stack, which stops the servers.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        main(parse_options())
    except* (TraceError, StartError, ReplyError) as errors:
        sys.exit(f"error: {errors.exceptions[0]}")
