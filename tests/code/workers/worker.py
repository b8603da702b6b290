"""Runs the code in a task's input, with the tools of a server."""

import json
import os
from collections.abc import Callable
from urllib.request import urlopen

from quorate import Job, PermanentError, Worker

TOOLS = ("order", "price", "stock", "refund", "notify")

worker = Worker()


def tool(name: str) -> Callable[..., object]:
    def call(*arguments: object) -> object:
        url = f"http://{os.environ['TOOLS_HOST']}/{name}"
        with urlopen(url, json.dumps(arguments).encode()) as response:
            answer = json.load(response)

        if "error" in answer:
            raise PermanentError(answer["error"])
        return answer["value"]

    return call


@worker.task("code")
async def code(job: Job) -> dict[str, object]:
    given = job.json()
    tools = {name: tool(name) for name in TOOLS}

    result = await job.run_code(
        "plan", given["source"], language=given["language"], tools=tools, approve=["refund"]
    )
    error = result.error and str(result.error)
    return {"value": result.value, "printed": result.printed, "error": error}


if __name__ == "__main__":
    worker.run()
