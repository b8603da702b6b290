"""A worker that also runs on the released client. It logs each model request and tool call.

Usage: upgraded_worker.py CAPABILITY LOG unchanged|without-approvals
"""

import json
import sys

from pydantic_ai import Agent
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from quorate import Worker
from quorate.pydantic_ai import QuorateDurability, run_agent

capability, path, variant = sys.argv[1:]


def log(line):
    with open(path, "a") as file:
        print(line, file=file)


def scripted(name, *responses):
    async def stream(messages, _):
        number = sum(message.kind == "response" for message in messages)
        log(f"{name} {number + 1}")
        if isinstance(response := responses[number], str):
            yield response
            return
        for index, (id, tool, args) in enumerate(response):
            yield {index: DeltaToolCall(tool, json.dumps(args), tool_call_id=id)}

    model = FunctionModel(stream_function=stream)
    return Agent(model, name=name, capabilities=[QuorateDurability()])


expert = scripted("expert", [("x", "pay", {"amount": 1})], "yes")
support = scripted(
    "support",
    [("a", "look_up", {}), ("b", "ask", {})],
    [("c", "pay", {"amount": 2}), ("d", "pay", {"amount": 3})],
    "done",
)


@support.tool_plain(sequential=True)
def look_up() -> None:
    log("look_up")


@support.tool_plain(durable=False)
async def ask() -> str:
    return (await expert.run("hi")).output


@support.tool_plain(requires_approval=variant != "without-approvals")
@expert.tool_plain(requires_approval=variant != "without-approvals")
def pay(amount: int) -> None:
    log(f"pay {amount}")


worker = Worker()


@worker.session(capability)
async def chat(job, message: str) -> str:
    return (await run_agent(job, support, message, history="history")).output


worker.run()
