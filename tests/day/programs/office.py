"""A worker for what the manual describes without a program: long runs, calls, attachments and bursts.

Usage: office.py CONCURRENCY
"""

import json
import os
import sys
import urllib.request

from quorate import Job, Worker

worker = Worker(concurrency=int(sys.argv[1]))


def write(section: str) -> str:
    url = f"{os.environ['OPENAI_BASE_URL']}/chat/completions"
    body = {"model": "writer", "messages": [{"role": "user", "content": section}], "stream": True}
    headers = {
        "Authorization": f"Bearer {os.environ['OPENAI_API_KEY']}",
        "Content-Type": "application/json",
    }

    request = urllib.request.Request(url, json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request) as response:
        lines = response.read().splitlines()

    chunks = [json.loads(it.removeprefix(b"data:")) for it in lines if it.startswith(b"data: {")]
    return "".join(chunk["choices"][0]["delta"].get("content", "") for chunk in chunks)


@worker.task("report")
async def report(job: Job) -> list[str]:
    return [await job.step(section, write, section) for section in job.json()]


@worker.task("pay")
def pay(job: Job) -> bytes:
    with urllib.request.urlopen(os.environ["BANK_URL"], job.data) as response:
        return bytes(response.read())


@worker.session("file")
async def file(job: Job, message: dict[str, str]) -> str | None:
    """Puts a note in one place. The note arrives reversed, so that the input has no digest."""
    note = message["reversed"][::-1]
    match message["place"]:
        case "step":
            await job.step("note", lambda: note)
        case "signal":
            await job.signal("note")
        case "event":
            job.emit(note)
        case "state":
            job.state.set("note", note)
        case "result":
            return note
    return None


@worker.task("remind")
async def remind(job: Job) -> None:
    request = job.json()
    options = {"delay": 86400, "queue": request["queue"]}
    reminders = [
        job.send(f"remind/{index}", "inbox", request["inbox"], "reminder", **options)
        for index in range(request["count"])
    ]
    await job.all(reminders)


@worker.task("send")
async def send(job: Job) -> None:
    request = job.json()
    for message in request["messages"]:
        await job.send(message, "inbox", request["inbox"], message)


@worker.session("inbox")
async def inbox(job: Job, message: str) -> None:
    received = await job.state.get("received", [])
    job.state.set("received", [*received, message])


worker.run()
