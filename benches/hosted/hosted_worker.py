"""The worker that costs.py edits, deploys and runs."""

import os
from urllib.request import urlopen

from quorate import Job, Worker

EDIT = "edit-0"

worker = Worker(concurrency=16)


@worker.task("edit")
def edit(_job: Job) -> str:
    return EDIT


@worker.task("order")
async def order(job: Job) -> str:
    for name in ("reserve", "charge", "ship"):
        await job.step(name, str.upper, name)
    return "done"


@worker.session("chat")
def chat(job: Job, _message: str) -> int:
    def answer() -> int:
        tokens = 0
        with urlopen(os.environ["MODEL_URL"]) as response:
            for token in response:
                job.emit(token.decode())
                tokens += 1
        return tokens

    count: int = job.step("answer", answer)
    return count


worker.run()
