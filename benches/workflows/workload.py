"""The workflow that every system runs, and the closed loop that measures it."""

import asyncio
import itertools
import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

STEPS = 3
VALUE_BYTES = 256
# Seconds by which a measurement may overrun before the benchmark fails instead of hanging.
TIMEOUT = 300

# Starts a workflow with this input, and returns its result.
Workflow = Callable[[str], Awaitable[str]]
# Runs this many clients for this many seconds, and returns the latency of each workflow.
ClosedLoop = Callable[[int, float], Awaitable[list[float]]]

_serial = itertools.count()


def new_input() -> str:
    """Returns a value that no other workflow has, so that results cannot be confused."""
    return f"{next(_serial):0{VALUE_BYTES}}"


def transform(value: str, index: int) -> str:
    """The body of a step. A missing, repeated or reordered step changes the workflow's result."""
    return value[1:] + chr(ord("a") + index % 26)


def expected_result(value: str, steps: int) -> str:
    for index in range(steps):
        value = transform(value, index)
    return value


def check(result: object, expected: object) -> None:
    if result != expected:
        raise RuntimeError(f"incorrect result: expected {expected!r:.600}, got {result!r:.600}")


def percentile(values: list[float], percent: int) -> float:
    """Returns the nearest-rank percentile."""
    return sorted(values)[math.ceil(len(values) * percent / 100) - 1]


@dataclass(frozen=True)
class Measurement:
    """Each round's workflows per second, and the seconds of each workflow that ran alone."""

    rates: list[float]
    latencies: list[float]


async def measure(run: ClosedLoop, clients: int, seconds: float, rounds: int) -> Measurement:
    # The warm-up opens the connections and fills the caches.
    await run(clients, seconds / 2)
    latencies = await run(1, seconds)
    rates = []
    for _ in range(rounds):
        started = time.perf_counter()
        finished = len(await run(clients, seconds))
        rates.append(finished / (time.perf_counter() - started))
    return Measurement(rates, latencies)


async def closed_loop(workflow: Workflow, clients: int, seconds: float) -> list[float]:
    """Starts workflows for `seconds`, waits for all of them, and returns their latencies."""
    latencies = []
    deadline = time.perf_counter() + seconds

    async def client() -> None:
        while True:
            value, started = new_input(), time.perf_counter()
            result = await workflow(value)
            ended = time.perf_counter()
            check(result, expected_result(value, STEPS))
            latencies.append(ended - started)
            if ended >= deadline:
                return

    async with asyncio.timeout(seconds + TIMEOUT), asyncio.TaskGroup() as group:
        for _ in range(clients):
            group.create_task(client())
    return latencies
