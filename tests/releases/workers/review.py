"""The worker that deployments.py deploys with the released binary. review.ts is its twin."""

import uuid

from quorate import Job, Worker

CODE = "first code"

worker = Worker()


@worker.task("review")
async def review(job: Job) -> str:
    ticket = await job.step("draw", lambda: uuid.uuid4().hex)
    verdict = await job.signal("verdict")
    return f"{CODE}: {ticket} {verdict.text}"


@worker.session("chat")
async def chat(job: Job, message: str) -> str:
    history: list[str] = await job.state.get("history", [])
    if message == "refund":
        await job.signal("verdict")
    job.state.append("history", message)
    return " ".join([*history, message])


worker.run()
