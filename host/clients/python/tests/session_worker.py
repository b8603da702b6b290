"""Sessions whose turns run in child processes."""

from collections.abc import AsyncIterator

from quorate import Job, Worker

worker = Worker()


@worker.session(process=True)
def blocking(job: Job, text: str) -> str | None:
    job.emit("before")
    job.step("model", job.emit, "token")
    job.signal("approve")
    job.state.set("text", job.state.get("text", "") + text)
    job.emit("after")
    return job.session


@worker.session(process=True)
async def streaming(job: Job, text: str) -> AsyncIterator[str]:
    job.progress(0.5, "waiting")
    yield text
    await job.signal("approve")
    job.state.set("keys", await job.state.keys())


worker.run()
