"""Measures many slow streams: the CPU time per token, and the delay that each path adds.

Every answer has one reader. It passes through a session on a Python worker, or through a proxy.
A last table has the cost of requests and readers that wait.
"""

import argparse
import asyncio
import json
import re
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import aiohttp

import pressure
import routers
from client import Entry, ReplyError
from compare import Row, percentile, positive, print_table
from routers import Processes, StartError

_PACED = str(Path(__file__).with_name("paced.py"))
# `run` installs the client there, with an optimised core.
_CLIENT = Path(sys.prefix).with_name("python")
_REQUESTS = 4_000
_CALLERS = 32
_PER_REQUEST = "CPU µs per 8 KiB request"
_MADE = re.compile(rb"made=([\d.]+)")


@dataclass(frozen=True)
class Answer:
    """In seconds. `first` counts from the request, and `later` from the making of each token."""

    first: float
    later: list[float]


Open = Callable[
    [aiohttp.ClientSession, int, Mapping[str, object]], Awaitable[aiohttp.ClientResponse]
]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="benches/llm/run streams",
        description=__doc__,
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    add = parser.add_argument
    add("--only", choices=("sessions", "proxies", "pressure"), help="run one part")
    add("--answers", type=positive, default=200, help="concurrent answers")
    add("--tokens", type=positive, default=300, help="tokens per answer")
    add("--pause-ms", type=positive, default=25, help="time between tokens")
    add("--before", type=Path, metavar="BINARY", help="also measure this binary")
    add("--before-client", type=Path, metavar="SRC", help="also measure this Python client")
    add("--json", action="store_true", help="print one JSON object per row")
    return parser.parse_args()


def _headers(entry: Entry) -> dict[str, str]:
    return {"Authorization": f"Bearer {entry.token}"} if entry.token else {}


async def _open_completion(
    entries: Sequence[Entry], http: aiohttp.ClientSession, number: int, asked: Mapping[str, object]
) -> aiohttp.ClientResponse:
    entry = entries[number % len(entries)]
    message = {"role": "user", "content": json.dumps(asked)}
    body = {"messages": [message], "model": "mock", "stream": True}
    return await http.post(f"{entry.url}/v1/chat/completions", json=body, headers=_headers(entry))


async def _open_turn(
    entries: Sequence[Entry], http: aiohttp.ClientSession, number: int, asked: Mapping[str, object]
) -> aiohttp.ClientResponse:
    entry = entries[number % len(entries)]
    url = f"{entry.url}/v1/sessions/chat/user-{number}/turns"
    async with http.post(url, json={"input": json.dumps(asked)}, headers=_headers(entry)) as sent:
        sent.raise_for_status()
        turn = (await sent.json())["id"]
    return await http.get(f"{entry.url}/v1/tasks/{turn}/events", headers=_headers(entry))


async def _read_all(open_answer: Open, count: int, tokens: int, pause: float) -> list[Answer]:
    async def read(number: int) -> Answer:
        # Users do not ask at the same instant.
        await asyncio.sleep(number / count)
        asked_at = time.monotonic()
        arrivals: list[tuple[float, float]] = []
        async with await open_answer(http, number, {"tokens": tokens, "pause": pause}) as response:
            if response.status != 200:
                raise ReplyError(f"{response.url} answered: {await response.text():.500}")
            async for line in response.content:
                if made := _MADE.search(line):
                    arrivals.append((float(made[1]), time.monotonic()))

        if len(arrivals) != tokens or arrivals != sorted(arrivals):
            raise ReplyError(f"got {len(arrivals)} of {tokens} tokens, or got them out of order")
        return Answer(arrivals[0][1] - asked_at, [got - made for made, got in arrivals[1:]])

    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as http:
        return await asyncio.gather(*map(read, range(count)))


async def _ask_all(open_answer: Open) -> None:
    async def ask() -> None:
        for number in range(_REQUESTS // _CALLERS):
            asked = {"tokens": 0.0, "pause": 0.0, "padding": "x" * 8192}
            async with await open_answer(http, number, asked) as response:
                if b"[DONE]" not in await response.read():
                    raise ReplyError(f"{response.url} answered {response.status}")

    async with aiohttp.ClientSession() as http:
        await asyncio.gather(*(ask() for _ in range(_CALLERS)))


def cpu_per_request(processes: Processes, open_answer: Open) -> float:
    """In microseconds, for a prompt of 8 KiB that is answered at once."""
    before = sum(processes.cpu_seconds().values())
    asyncio.run(_ask_all(open_answer))
    return 1e6 * (sum(processes.cpu_seconds().values()) - before) / _REQUESTS


def measure(name: str, processes: Processes, open_answer: Open, options: argparse.Namespace) -> Row:
    """`processes` has only the programs whose CPU time counts."""
    print(f"streaming through {name}", file=sys.stderr)
    read_all = partial(_read_all, open_answer, options.answers, pause=options.pause_ms / 1000)
    # This round warms up code and connections.
    asyncio.run(read_all(tokens=2))

    before = processes.cpu_seconds()
    answers = asyncio.run(read_all(tokens=options.tokens))
    used = {program: after - before[program] for program, after in processes.cpu_seconds().items()}

    micros = 1e6 / (options.answers * options.tokens)
    first = [answer.first for answer in answers]
    later = [delay for answer in answers for delay in answer.later] or [0.0]
    return {
        "path": name,
        "CPU µs per token": micros * sum(used.values()),
        "of that, nodes": micros * sum(cpu for command, cpu in used.items() if "dev" in command),
        "first token p50 ms": 1000 * percentile(first, 50),
        "first token p99 ms": 1000 * percentile(first, 99),
        "later p50 ms": 1000 * percentile(later, 50),
        "later p99 ms": 1000 * percentile(later, 99),
    }


def through_sessions(
    name: str, binary: Path | None, client: Path, options: argparse.Namespace
) -> Row:
    with ExitStack() as stack:
        processes = Processes(stack)
        urls, token = routers.cluster(processes, binary)
        command = ["env", f"PYTHONPATH={client.resolve()}", sys.executable, _PACED, "worker"]
        processes.start(*command, ",".join(urls), token, str(options.answers))

        entries = [Entry(url, token) for url in urls]
        return measure(name, processes, partial(_open_turn, entries), options)


def through_proxies(options: argparse.Namespace) -> list[Row]:
    starts: dict[str, Callable[[Processes, str], list[Entry]]] = {
        "Direct": lambda _, url: [Entry(url)],
        "nginx": lambda processes, url: [routers.nginx(processes, url)],
        "sglang-router": lambda processes, url: routers.sglang_routers(processes, [url], count=1),
        "`agent proxy`": lambda processes, url: routers.quorate(processes, [url], None),
    }
    if options.before:
        starts["`agent proxy`, before"] = lambda processes, url: routers.quorate(
            processes, [url], None, options.before
        )

    rows: list[Row] = []
    for name, start in starts.items():
        with ExitStack() as stack:
            model = Processes(stack)
            upstream = model.first_line(model.start(sys.executable, _PACED, "server"))
            processes = Processes(stack)
            open_answer = partial(_open_completion, start(processes, upstream))
            row = measure(name, processes, open_answer, options)
            rows.append({**row, _PER_REQUEST: cpu_per_request(processes, open_answer)})
    return rows


def main() -> None:
    options = parse_options()
    if options.only in (None, "sessions"):
        rows = [through_sessions("Session", None, _CLIENT, options)]
        if options.before or options.before_client:
            client = options.before_client or _CLIENT
            rows.append(through_sessions("Session, before", options.before, client, options))
        print_table(rows, options.json)
    if options.only in (None, "proxies"):
        print_table(through_proxies(options), options.json)
    if options.only in (None, "pressure"):
        print_table(pressure.measure(options.before), options.json)


if __name__ == "__main__":
    # The servers are stopped on the way out.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        main()
    except (ReplyError, StartError, aiohttp.ClientError) as error:
        sys.exit(str(error))
