"""The workflow on DBOS. It is called directly, because a DBOS queue would add polling delays."""

import asyncio
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path

from dbos import DBOS

import servers
from workload import STEPS, Workflow, transform


@DBOS.step()
def step(value: str, index: int) -> str:
    return transform(value, index)


@DBOS.workflow()
def steps(value: str) -> str:
    for index in range(STEPS):
        value = step(value, index)
    return value


@asynccontextmanager
async def start(folder: Path, concurrency: int) -> AsyncIterator[Workflow]:
    # Every workflow gets a connection, and the default pool of 20 is left for background work.
    connections = concurrency + 20
    with servers.postgres(folder, connections) as url, ThreadPoolExecutor(concurrency) as threads:
        DBOS(
            config={
                "name": "bench",
                "system_database_url": url,
                "sys_db_pool_size": connections,
                "log_level": "WARNING",
            }
        )

        # DBOS's database calls block, so an `async` workflow would change threads for each one.
        async def run(value: str) -> str:
            result: str = await asyncio.wrap_future(threads.submit(steps, value))
            return result

        try:
            DBOS.launch()
            yield run
        finally:
            threads.shutdown()
            DBOS.destroy()
