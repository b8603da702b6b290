"""Measures `prefix-cache` on the bodies that the `openai` and `anthropic` packages write.

Each row replays generated conversations that start with a long system prompt, instructions or
tools, and compares the servers' cache hits with those of one pooled cache.
"""

import argparse
import itertools
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from importlib.metadata import version
from random import Random

import routers
from client import Body, ReplyError
from compare import Row, imbalance, percentile, positive, print_table, ratio, replay_through
from packages import Packages
from routers import StartError
from traces import BLOCK_BYTES, Request, pooled_hits

# With three turns on average, requests arrive about as often as in Mooncake's conversation trace.
_CONVERSATIONS_PER_SECOND = 1
_TURNS = (1, 5)
_OUTPUT_TOKENS = (100, 500)
# From one turn to the next. The slowest reply takes less.
_TURN_SECONDS = (20, 60)


@dataclass(frozen=True)
class Traffic:
    """Applications that each have their own preamble. The n-th has 1/n of the first one's users."""

    name: str
    applications: int
    preamble_kib: tuple[int, int]


# Their preambles together fit the pooled cache, but are three times as large as one server's.
MANY = Traffic("300 of 16 to 64 KiB", applications=300, preamble_kib=(16, 64))
ONE = Traffic("one of 150 KiB", applications=1, preamble_kib=(150, 150))


@dataclass(frozen=True)
class Case:
    name: str
    write: Callable[[Packages, Request], Body]
    traffic: Traffic


CASES = [
    Case("`anthropic` messages, `system`", Packages.messages_system, MANY),
    Case("`anthropic` messages, `tools`", Packages.messages_tools, MANY),
    Case("`openai` chat, `tools`", Packages.chat_tools, MANY),
    Case("`openai` responses, `instructions`", Packages.responses_instructions, MANY),
    Case("`anthropic` messages, `system`", Packages.messages_system, ONE),
    Case("`openai` chat, system message", Packages.chat_system, ONE),
]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="benches/llm/run prompts",
        description=__doc__,
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    add = parser.add_argument
    add("--only", default="", metavar="TEXT", help="run the rows that have this text")
    add("--policy", default="prefix-cache", help="a built-in policy, such as round-robin")
    add("--requests", type=positive, default=1500, help="requests per row")
    add("--speed-up", type=positive, default=30, help="divisor of all arrival and service times")
    add("--seed", type=int, default=1, help="seed for the conversations and the choice of entries")
    add("--json", action="store_true", help="print one JSON object per row")
    return parser.parse_args()


def generate(traffic: Traffic, count: int, seed: int) -> list[Request]:
    """Returns the first `count` requests, in order of arrival."""
    random = Random(seed)
    new_blocks = itertools.count()

    preambles = []
    for _ in range(traffic.applications):
        length = random.randint(*traffic.preamble_kib) * 1024 // BLOCK_BYTES
        preambles.append(list(itertools.islice(new_blocks, length)))
    weights = [1 / rank for rank in range(1, traffic.applications + 1)]

    requests = []
    started = 0.0
    for _ in range(count):
        started += random.expovariate(_CONVERSATIONS_PER_SECOND)
        [preamble] = random.choices(preambles, weights)

        arrival = started
        history = preamble
        for _ in range(random.randint(*_TURNS)):
            question = next(new_blocks)
            answer = next(new_blocks)
            output_tokens = random.randint(*_OUTPUT_TOKENS)
            requests.append(Request(arrival, [*history, question], output_tokens, len(preamble)))

            history = [*history, question, answer]
            arrival += random.uniform(*_TURN_SECONDS)

    return sorted(requests, key=lambda request: request.arrival_seconds)[:count]


def measure(case: Case, options: argparse.Namespace) -> Row:
    print(f"replaying {case.name}: {case.traffic.name}", file=sys.stderr)
    trace = generate(case.traffic, options.requests, options.seed)
    packages = Packages()
    bodies = [case.write(packages, request) for request in trace]

    result = replay_through(partial(routers.quorate, policy=options.policy), trace, bodies, options)
    replies = [reply for reply, _ in result]
    delays = [delay for _, delay in result]

    blocks = sum(len(request.blocks) for request in trace)
    hits = sum(reply.hits for reply in replies)
    pooled = pooled_hits(trace)
    return {
        "body": case.name,
        "preambles": case.traffic.name,
        "blocks in cache %": 100 * hits / blocks,
        "hits × pooled": ratio(hits, pooled),
        "misses × pooled": ratio(blocks - hits, blocks - pooled),
        "busiest ÷ mean, requests": imbalance(replies, lambda _: 1),
        "busiest ÷ mean, work": imbalance(replies, lambda reply: reply.work_seconds),
        "p99 delay ms": 1000 * percentile(delays, 99),
    }


def print_setup(options: argparse.Namespace) -> None:
    print("-", subprocess.check_output([os.environ["QUORATE"], "--version"], text=True).strip())
    print(f"- openai {version('openai')}, anthropic {version('anthropic')}")
    print(f"- `{options.policy}`, {routers.NODES} entry nodes")
    print(f"- {options.requests:,} requests per row, sped up {options.speed_up} times")


def main(options: argparse.Namespace) -> None:
    cases = [case for case in CASES if options.only in f"{case.name} {case.traffic.name}"]
    if not cases:
        sys.exit(f"error: no row has `{options.only}`; try `anthropic`, `tools` or `150`")

    if not options.json:
        print_setup(options)
    print_table([measure(case, options) for case in cases], options.json)


if __name__ == "__main__":
    # Unwinds the stack, which stops the servers.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        main(parse_options())
    except* (StartError, ReplyError) as errors:
        sys.exit(f"error: {errors.exceptions[0]}")
