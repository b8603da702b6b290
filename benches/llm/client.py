"""Sends streamed chat requests, and checks that every reply is whole."""

import asyncio
import json
import random
import socket
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

import aiohttp

from traces import Request, render

# These rounds open connections and warm up code, and are not counted.
_WARM_UP_ROUNDS = 50


class ReplyError(Exception):
    """A request failed, or its reply is wrong."""


@dataclass(frozen=True)
class Entry:
    """A base URL that accepts OpenAI requests."""

    url: str
    token: str | None = None


@dataclass(frozen=True)
class Body:
    """A request as it is sent. The path follows an entry's URL."""

    path: str
    data: bytes


@dataclass(frozen=True)
class Reply:
    server: int
    hits: int
    # The time that the server would have needed without the speed-up.
    work_seconds: float
    first_byte_seconds: float


def plain_chat(request: Request) -> Body:
    """Puts the whole prompt in one message."""
    # The `openai` package also puts the messages first.
    fields = {
        "messages": [{"role": "user", "content": render(request.blocks)}],
        "model": "mock",
        "max_completion_tokens": max(request.output_tokens, 1),
        "stream": True,
    }
    return Body("/v1/chat/completions", json.dumps(fields).encode())


async def replay(
    trace: Sequence[Request],
    bodies: Iterable[Body],
    entries: Sequence[Entry],
    speed_up: float,
    seed: int,
) -> list[tuple[Reply, float]]:
    """Sends each request at its time, to a random entry.

    Returns each reply with its delay: the seconds by which it ended later than it would have on
    an idle machine without a router.
    """
    choose = random.Random(seed).choice
    start = time.perf_counter() - trace[0].arrival_seconds / speed_up

    async def send(request: Request, body: Body, entry: Entry, due: float) -> tuple[Reply, float]:
        reply = await _chat(session, entry, request, body)
        return reply, time.perf_counter() - due - reply.work_seconds / speed_up

    sent = []
    async with _session() as session, asyncio.TaskGroup() as group:
        for request, body in zip(trace, bodies, strict=True):
            due = start + request.arrival_seconds / speed_up
            await asyncio.sleep(due - time.perf_counter())
            sent.append(group.create_task(send(request, body, choose(entries), due)))
    return [task.result() for task in sent]


async def time_first_bytes(
    entries: Mapping[str, Entry], request: Request, rounds: int, seed: int
) -> dict[str, list[float]]:
    """Sends one request at a time. The entries take turns, so that noise affects them alike."""
    shuffle = random.Random(seed).shuffle
    order = list(entries)
    body = plain_chat(request)
    samples: dict[str, list[float]] = {name: [] for name in entries}

    async with _session() as session:
        for _ in range(_WARM_UP_ROUNDS + rounds):
            # A router may still be busy with one request when the next is sent.
            shuffle(order)
            for name in order:
                reply = await _chat(session, entries[name], request, body)
                samples[name].append(reply.first_byte_seconds)

    return {name: seconds[_WARM_UP_ROUNDS:] for name, seconds in samples.items()}


def _session() -> aiohttp.ClientSession:
    return aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0))


async def _chat(
    session: aiohttp.ClientSession, entry: Entry, request: Request, body: Body
) -> Reply:
    headers = {"Content-Type": "application/json"}
    if entry.token:
        headers["Authorization"] = f"Bearer {entry.token}"

    started = time.perf_counter()
    url = entry.url + body.path
    try:
        async with session.post(url, data=body.data, headers=headers) as response:
            _acknowledge(response)
            stream = await response.content.readany()
            first_byte_seconds = time.perf_counter() - started
            stream += await response.content.read()
    except (aiohttp.ClientError, TimeoutError) as error:
        raise ReplyError(f"{url}: {error!r}") from error

    events = [event.removeprefix(b"data: ") for event in stream.strip().split(b"\n\n")]
    if response.status != 200 or len(events) != 3 or events[2] != b"[DONE]":
        raise ReplyError(f"{url} answered {response.status}: {stream[:500]!r}")
    outcome = json.loads(events[1])["outcome"]
    if outcome["blocks"] != len(request.blocks):
        raise ReplyError(f"{url} passed on {outcome['blocks']} of {len(request.blocks)} blocks")

    return Reply(outcome["server"], outcome["hits"], outcome["work_seconds"], first_byte_seconds)


def _acknowledge(response: aiohttp.ClientResponse) -> None:
    """Acknowledges the head of a response at once.

    sglang-router holds back the first chunk until then, as Nagle's algorithm does. Linux would
    delay the acknowledgment by 40 ms, which would hide the time that the routing takes.
    """
    if response.connection and response.connection.transport:
        stream = response.connection.transport.get_extra_info("socket")
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
