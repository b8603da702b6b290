"""The worker: a shop's support agent, with a tool, an approval and a sub-agent."""

import os

from pydantic_ai import Agent
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider

from quorate import Job, Worker
from quorate.pydantic_ai import QuorateDurability, run_agent

ORDERS = {17: "a teapot for $30, delivered 3 days ago", 18: "a kettle for $45, in transit"}

provider = OpenAIProvider(base_url=os.environ["OPENAI_BASE_URL"])
model = OpenAIChatModel(os.environ["MODEL"], provider=provider)
support = Agent(
    model,
    name="support",
    instructions="Help a shop's customer. Look up the order and ask the expert before a refund.",
    capabilities=[QuorateDurability()],
)
expert = Agent(
    model,
    name="expert",
    instructions="Apply this policy in one sentence: damaged goods are refunded within 30 days.",
    capabilities=[QuorateDurability()],
)
worker = Worker(concurrency=32)


@support.tool_plain
def look_up(order: int) -> str:
    """Describes an order."""
    return ORDERS.get(order, "There is no such order.")


@support.tool_plain(durable=False)  # The sub-agent makes its own steps.
async def ask_expert(question: str) -> str:
    """Asks the expert on the refund policy."""
    return str((await expert.run(question)).output)


@support.tool_plain(requires_approval=True)
def refund(order: int) -> str:
    """Refunds an order."""
    print(f"refunding order {order}", flush=True)
    return "The order is refunded."


@worker.session("chat")
async def chat(job: Job, message: str) -> None:
    # The message comes straight from a browser, which may ignore the page's limit.
    message = message[:4000]
    job.emit({"type": "user", "text": message})
    await run_agent(job, support, message, history="history")


if __name__ == "__main__":
    worker.run()
