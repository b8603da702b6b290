"""Measures the CPU time of a query, in an external worker and in the same file when it is hosted.

Both figures include the node, and neither includes the database.
"""

import asyncio
import statistics
import sys
from contextlib import ExitStack

from costs import TIMEOUT, Node, cpu_seconds, running, start_node
from database_servers import PASSWORD, Databases

# Each language's file, the program that runs it as an external worker, and its drivers.
LANGUAGES = {
    "python": ("query_worker.py", sys.executable, ["pg8000", "redis", "redis.asyncio"]),
    "javascript": ("query_worker.mjs", "node", ["pg", "ioredis"]),
}
QUERIES = 10_000
ROUNDS = 3


async def query_us(node: Node, workers: list[int], driver: str, is_tls: bool) -> float:
    async def round_us() -> float:
        before = cpu_seconds([node.pid, *workers])
        await node.client.run(driver, [is_tls, QUERIES], attempts=1, timeout=TIMEOUT)
        return 1e6 * (cpu_seconds([node.pid, *workers]) - before) / QUERIES

    # The first round connects, and warms a JIT.
    await round_us()
    return statistics.median([await round_us() for _round in range(ROUNDS)])


async def measure(language: str, databases: Databases) -> None:
    file, program, drivers = LANGUAGES[language]
    uses = [(driver, is_tls) for driver in drivers for is_tls in (False, True)]
    variables = databases.variables() | {"DB_PASSWORD": PASSWORD}
    rules = [f"--tcp={rule}" for rule in databases.rules()]

    async with start_node(*rules) as node:
        with running([program, file], node.env | variables) as worker:
            external = [await query_us(node, [worker.pid], *use) for use in uses]

        flags = [f"--env={name}={value}" for name, value in variables.items()]
        await node.quorate("agent", "deploy", file, *rules, *flags)
        hosted = [await query_us(node, [], *use) for use in uses]

    for (driver, is_tls), outside, inside in zip(uses, external, hosted, strict=True):
        costs = f"{outside:.0f} | {inside:.0f} | {inside / outside:.1f}"
        print(f"| `{driver}` | {'yes' if is_tls else 'no'} | {costs} |", flush=True)


async def main() -> None:
    print("| driver | TLS | external, CPU µs | hosted, CPU µs | × |")
    print("|---|---|--:|--:|--:|")
    with ExitStack() as stack:
        databases = Databases(stack)
        databases.redis.command("SET", "key", "value")
        for language in sys.argv[1:] or LANGUAGES:
            await measure(language, databases)


asyncio.run(main())
