"""Reveals its secret in every way that the node redacts. leaking.ts does the same."""

import os
from typing import Any, NoReturn

from quorate import Job, StepFailed, Worker

KEY = os.environ["API_KEY"]
worker = Worker()


class Refused(Exception):
    key = ""


def refuse() -> NoReturn:
    error = Refused(f"refused {KEY}")
    error.key = KEY
    raise error


@worker.task
def fail(job: Job) -> None:
    refuse()


@worker.task
async def stuck(job: Job) -> None:
    await job.step("pay", refuse)


@worker.session
def chat(job: Job, message: Any) -> list[list[str]]:
    print(f"logged {KEY}", flush=True)
    job.emit({"order": 154321})
    job.emit({"key": KEY})
    job.step("ask", lambda: job.emit(f"in a step {KEY}"))

    try:
        job.step("pay", refuse)
    except StepFailed as failure:
        cause = failure.__cause__
        assert isinstance(cause, Refused)
        seen = [failure.message.removeprefix("Refused: "), str(cause), cause.key]
    first = job.step("first", lambda: seen)
    job.signal("go")
    return [first, seen]


worker.run()
