"""Runs cases in the sandbox."""

from programs import observe
from quorate import Job, Worker

worker = Worker()


@worker.task("observe")
async def run_case(job: Job) -> str:
    return await observe.run(job.text)


worker.run()
