"""Measures the CPU time of `run_code` without tools, beyond that of an empty step."""

import asyncio
import statistics
import sys

from code_worker import REPEATS
from costs import HERE, TIMEOUT, Node, cpu_seconds, running, start_node

TASKS = 30
SAMPLES = 5
# Each row's language, and a first line for its program. JavaScript with `await` must be parsed.
ROWS = {
    "javascript": ("javascript", ""),
    "javascript, with `await`": ("javascript", "await null;"),
    "python": ("python", ""),
}


async def cpu_ms(node: Node, worker: int, capability: str, input: object) -> float:
    """The time of the node and the worker for one step or one run of the code."""
    before = cpu_seconds([node.pid, worker])
    for _task in range(TASKS):
        await node.client.run(capability, input, attempts=1, timeout=TIMEOUT)
    return 1000 * (cpu_seconds([node.pid, worker]) - before) / (TASKS * REPEATS)


async def main() -> None:
    async with start_node() as node:
        await node.quorate("agent", "install-runner")

        print("| language | empty step, CPU ms | `run_code`, CPU ms | difference |")
        print("|---|--:|--:|--:|")
        with running([sys.executable, str(HERE / "code_worker.py")], node.env) as worker:
            for name, (language, prefix) in ROWS.items():
                given = {"language": language, "prefix": prefix}
                steps, runs = [], []
                for _sample in range(SAMPLES):
                    steps.append(await cpu_ms(node, worker.pid, "steps", ""))
                    runs.append(await cpu_ms(node, worker.pid, "code", given))

                step, run = statistics.median(steps), statistics.median(runs)
                print(f"| {name} | {step:.1f} | {run:.1f} | {run - step:.1f} |", flush=True)


if __name__ == "__main__":
    asyncio.run(main())
