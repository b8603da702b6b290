"""A dependency graph: one task fetches a text, two analyse it, and a fourth joins their results.

With `quorate dev` running, this starts a worker and submits the graph.
"""

import asyncio
from collections import Counter

from quorate import AsyncClient, GraphTask, Job, Worker

worker = Worker(concurrency=2)


@worker.task
def fetch(job: Job) -> str:
    return {"motto": "all for one and one for all and all is well"}[job.text]


# A task with no input and one dependency gets that dependency's result as its input.
@worker.task
def count(job: Job) -> int:
    return len(job.text.split())


@worker.task
def commonest(job: Job) -> str:
    return Counter(job.text.split()).most_common(1)[0][0]


@worker.task
def report(job: Job) -> str:
    return f"{job.result('count').json()} words, most often {job.result('commonest').text!r}"


async def main() -> None:
    serving = asyncio.create_task(worker.serve(handle_signals=False))
    graph = {
        "fetch": GraphTask("fetch", "motto"),
        "count": GraphTask("count", after="fetch"),
        "commonest": GraphTask("commonest", after="fetch"),
        "report": GraphTask("report", after=["count", "commonest"]),
    }
    async with AsyncClient() as client:
        ids = await client.submit_graph(graph)
        print((await client.result(ids["report"])).text)
    worker.stop()
    await serving


asyncio.run(main())
