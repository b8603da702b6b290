"""Measures the cost of waiting: too many requests, stalled readers, and early signals.

Each scenario gets three new nodes, and returns its figures by name.
"""

import asyncio
import json
import socket
import statistics
import sys
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import aiohttp

import routers
from compare import Row
from routers import Processes

Figures = dict[str, float]

_PACED = str(Path(__file__).with_name("paced.py"))
_SESSION = "/v1/sessions/chat/user"
_READERS = 300
_SIGNALS = 200
_REQUESTS = 400
_SLOTS = 8


class Cluster:
    def __init__(self, stack: ExitStack, binary: Path | None, http: aiohttp.ClientSession) -> None:
        self.stack = stack
        self.binary = binary
        self.http = http
        self.processes = Processes(stack)
        self.urls, self.token = routers.cluster(self.processes, binary)
        self.headers = {"Authorization": f"Bearer {self.token}"}

    async def post(self, path: str, body: object) -> Any:
        async with self.http.post(self.urls[0] + path, json=body, headers=self.headers) as response:
            response.raise_for_status()
            return await response.json() if response.content_length else None

    async def start_turn(self) -> dict[str, Any]:
        """Returns the lease of a session's first turn."""
        agent = await self.post("/v1/agents", {"name": "w", "capabilities": ["chat"], "slots": 1})
        await self.post(f"{_SESSION}/turns", {"timeouts": {"heartbeat_ms": 300_000}})
        poll = {"incarnation": agent["incarnation"], "max": 1, "wait_ms": 10_000}
        work = await self.post(f"/v1/agents/{agent['id']}/exchange", poll)
        lease: dict[str, Any] = work["leases"][0]["lease"]
        return lease

    def open_readers(self) -> None:
        """Asks for the session's events on many connections, and reads nothing."""
        for number in range(_READERS):
            url = urlsplit(self.urls[number % len(self.urls)])
            connection = self.stack.enter_context(socket.socket())
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            connection.connect((url.hostname, url.port))
            lines = [f"GET {_SESSION}/events HTTP/1.1", f"Host: {url.netloc}"]
            lines += [f"Authorization: Bearer {self.token}", "", ""]
            connection.sendall("\r\n".join(lines).encode())

    async def cpu_ms_during(self, work: Awaitable[object]) -> float:
        before = sum(self.processes.cpu_seconds().values())
        await work
        return 1000 * (sum(self.processes.cpu_seconds().values()) - before)


async def too_many_requests(cluster: Cluster) -> Figures:
    model = Processes(cluster.stack)
    upstream = model.first_line(model.start(sys.executable, _PACED, "server"))
    command = [routers.program(cluster.binary), "agent", "proxy", upstream, "--capability", "llm"]
    command += ["--url", cluster.urls[0], "--token", cluster.token, "--slots", str(_SLOTS)]
    model.first_line(model.start(*command, "--output", "jsonl"))

    message = {"role": "user", "content": json.dumps({"tokens": 2, "pause": 0.1})}
    body = {"messages": [message], "padding": "x" * 8192}
    finished: list[int] = []

    async def ask(number: int) -> int:
        await asyncio.sleep(number / _REQUESTS)
        url = f"{cluster.urls[-1]}/v1/http/llm/v1/chat/completions"
        async with cluster.http.post(url, json=body, headers=cluster.headers) as response:
            response.raise_for_status()
            await response.read()
        finished.append(number)
        return int(response.headers["quorate-attempts"])

    attempts = await asyncio.gather(*map(ask, range(_REQUESTS)))
    overtaken = max(place - number for place, number in enumerate(finished))
    return {
        f"{_REQUESTS} requests for {_SLOTS} slots: times that each is sent": statistics.mean(
            attempts
        ),
        "The most places that one of them loses": overtaken,
    }


async def stalled_readers(cluster: Cluster) -> Figures:
    lease = await cluster.start_turn()
    for step in range(12):
        seqs = range(900 * step + 1, 900 * step + 901)
        events = [{"seq": seq, "data": "x" * 1024, "in_step": True} for seq in seqs]
        write = {"token": lease["token"], "entries": [{"name": f"step-{step}", "value": ""}]}
        await cluster.post(f"/v1/tasks/{lease['task']}/journal", write | {"events": events})

    before = cluster.processes.rss_bytes()
    cluster.open_readers()
    await asyncio.sleep(10)
    growth = (cluster.processes.rss_bytes() - before) / 2**20
    return {f"{_READERS} stalled readers of 11 MB of events: MiB": growth}


async def early_signals(cluster: Cluster) -> Figures:
    await cluster.start_turn()

    async def signal(number: int) -> None:
        url = f"{cluster.urls[number % len(cluster.urls)]}{_SESSION}/signal"
        async with cluster.http.post(url, json={"name": "ok"}, headers=cluster.headers) as response:
            assert response.status == 409, await response.text()

    signals = await cluster.cpu_ms_during(asyncio.gather(*map(signal, range(_SIGNALS))))
    return {f"{_SIGNALS} signals that wait for two seconds: CPU ms": signals}


_SCENARIOS: list[Callable[[Cluster], Awaitable[Figures]]] = [
    too_many_requests,
    stalled_readers,
    early_signals,
]


async def _measure(binary: Path | None) -> Figures:
    figures: Figures = {}
    for scenario in _SCENARIOS:
        print(f"running {scenario.__name__}", file=sys.stderr)
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as http:
            with ExitStack() as stack:
                figures |= await scenario(Cluster(stack, binary, http))
    return figures


def measure(before: Path | None) -> list[Row]:
    now = asyncio.run(_measure(None))
    earlier = asyncio.run(_measure(before)) if before else {}
    return [
        {"scenario": name, "Quorate": figure, **({"before": earlier[name]} if before else {})}
        for name, figure in now.items()
    ]
