"""A worker to kill, and workflows that run in child processes. Each step appends to a file."""

import sys
import threading
from pathlib import Path

from quorate import Job, Worker

# A worker with the same name replaces the killed one, whose lease then ends at once.
worker = Worker("workflows")


def note(line: str) -> str:
    with Path(sys.argv[1]).open("a") as log:
        print(line, file=log)
    return line


def hang_once(job: Job) -> str:
    note(f"hang {job.key('hang')}")
    if job.attempt == 1:
        job.progress(0.5)
        threading.Event().wait()
    return "released"


@worker.task
def killed(job: Job) -> object:
    child = job.spawn("child", "leaf", "leaf")
    return [job.step("one", note, "one"), job.step("hang", hang_once, job), child.result().text]


@worker.task
def leaf(job: Job) -> str:
    return note(job.text)


@worker.task(process=True)
def isolated(job: Job) -> object:
    before = job.step("before", note, "isolated")
    return [before, job.spawn("child", "isolated_async").result().json(), job.signal("go").text]


@worker.task(process=True)
async def isolated_async(job: Job) -> object:
    before = await job.step("before", note, "isolated_async")
    return [before, (await job.spawn("child", "leaf", "leaf")).text]


worker.run()
