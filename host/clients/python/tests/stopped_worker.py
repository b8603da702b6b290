"""Sessions that pause on failure, and whose turns are stopped in child processes."""

import asyncio
import threading

from quorate import Cancelled, Job, Worker

worker = Worker(version="v1", on_failure="pause", concurrency=2)


@worker.session(process=True)
def blocking(job: Job, message: str) -> str:
    def model() -> None:
        job.emit("partial")
        threading.Event().wait()

    job.state.set("message", message)
    job.state.save()
    job.step("model", model, interruptible=True)
    return "whole"


@worker.session(process=True)
async def awaiting(job: Job, message: str) -> str:
    async def model() -> None:
        job.emit("partial")
        await asyncio.Event().wait()

    try:
        return str(await job.step("model", model, interruptible=True))
    except Cancelled as stop:
        return "".join(stop.events)


@worker.session(process=True)
def misnamed(job: Job, message: str) -> None:
    job.step("$reserved", int)


worker.run()
