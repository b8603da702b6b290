"""The worker that the tests start.

Its first argument prefixes its capabilities, swarm and keys. The second has its options as JSON.
"""

import asyncio
import json
import os
import sys

from quorate import AsyncClient, Client, Job, PermanentError, Worker

NAME = sys.argv[1]
OPTIONS = {"concurrency": 4, "swarms": [NAME], "drain_timeout": 600} | json.loads(sys.argv[2])
worker, client = Worker(**OPTIONS), Client(timeout=120)


@worker.task(f"{NAME}.echo")
def echo(job: Job) -> bytes:
    if job.swarm:
        client.put(f"{NAME}/heard", job.data)
    return job.data


@worker.task(f"{NAME}.fail")
def fail(job: Job) -> object:
    if job.text == "permanent":
        raise PermanentError("bad input")
    if job.text == "exit":
        sys.exit(3)
    if job.text == "huge":
        return bytes(2 << 20)
    if job.attempt == 1:
        raise ValueError("first attempt")
    return {"attempt": job.attempt, "labels": job.labels}


@worker.task(f"{NAME}.hold")
def hold(job: Job) -> str:
    """Runs until the test writes the key `go`, or until the job is cancelled."""
    client.put(f"{NAME}/started/{job.text}", os.getpid())
    while not client.get(f"{NAME}/go"):
        if job.wait_cancelled(0.1):
            client.put(f"{NAME}/cancelled/{job.text}", "")
            break
    return job.text


@worker.task(f"{NAME}.sleep")
async def sleep(job: Job) -> None:
    async with AsyncClient(timeout=120) as own:
        try:
            await own.put(f"{NAME}/started/{job.text}", os.getpid())
            await asyncio.Event().wait()
        finally:
            await own.put(f"{NAME}/cancelled/{job.text}", "")


@worker.task(f"{NAME}.name")
def name(job: Job) -> str:
    return worker.name


@worker.task(f"{NAME}.nest")
def nest(job: Job) -> object:
    return {"parent": job.traceparent, "child": client.submit("nobody")}


worker.run()
