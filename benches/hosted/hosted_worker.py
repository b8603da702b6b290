"""The worker that costs.py edits, deploys and runs."""

import os

import httpx

from quorate import Job, Worker

EDIT = "edit-0"

worker = Worker(concurrency=16)
http = httpx.AsyncClient(timeout=None, limits=httpx.Limits(max_connections=None))


@worker.task("edit")
async def edit(_job: Job) -> str:
    return EDIT


@worker.task("order")
async def order(job: Job) -> str:
    for name in ("reserve", "charge", "ship"):
        await job.step(name, str.upper, name)
    return "done"


@worker.session("chat")
async def chat(job: Job, _message: str) -> int:
    async def answer() -> int:
        tokens = 0
        async with http.stream("GET", os.environ["MODEL_URL"]) as response:
            async for token in response.aiter_lines():
                job.emit(token)
                tokens += 1
        return tokens

    count: int = await job.step("answer", answer)
    return count


worker.run()
