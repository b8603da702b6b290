"""Agents whose models follow a script."""

import asyncio
import json

from pydantic_ai import Agent, ModelRetry
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from quorate.pydantic_ai import QuorateDurability


class Script:
    """An agent whose model gives each response once, so that a repeated request fails the test.

    A response's chunks are texts, calls, errors to raise, and `async` functions to wait for.
    """

    def __init__(self, *responses, name="agent", capabilities=(), **options):
        self.requests = []
        self._responses = responses
        self.model = FunctionModel(stream_function=self._stream)
        capabilities = [*capabilities, QuorateDurability(**options)]
        self.agent = Agent(self.model, name=name, capabilities=capabilities)

    async def _stream(self, messages, _):
        self.requests.append(messages)
        for index, chunk in enumerate(self._responses[len(self.requests) - 1]):
            if isinstance(chunk, Exception):
                raise chunk
            if callable(chunk):
                await chunk()
                continue
            yield chunk if isinstance(chunk, str) else {index: chunk}
            # A real stream also lets the worker renew its leases.
            await asyncio.sleep(0)

    def last_results(self):
        return {part.tool_call_id: part.content for part in self.requests[-1][-1].parts}


def call(id, tool, **args):
    return DeltaToolCall(tool, json.dumps(args), tool_call_id=id)


def add_pay(agent, **options):
    paid = []

    @agent.tool_plain(**options)
    def pay(amount: int, note: str = "") -> int:
        paid.append(amount)
        if amount < 0:
            raise ModelRetry("the amount is negative")
        return amount

    return paid
