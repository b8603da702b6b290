"""Has the `openai` and `anthropic` packages write the bodies of requests.

The packages write to a transport that sends nothing. The bodies are made before a replay, which
leaves the CPU to the router.
"""

from typing import Any

import httpx2
from anthropic import Anthropic
from openai import OpenAI

from client import Body
from traces import Request, render

_MODEL = "mock"
_SCHEMA = {"type": "object", "properties": {"query": {"type": "string"}}}


class Packages:
    """Each method puts a request's preamble in another field, and each later block in a message."""

    def __init__(self) -> None:
        self._written: list[Body] = []

        http = httpx2.Client(transport=httpx2.MockTransport(self._record), trust_env=False)
        self._openai = OpenAI(base_url="http://127.0.0.1/v1", api_key="unused", http_client=http)
        self._anthropic = Anthropic(base_url="http://127.0.0.1", api_key="unused", http_client=http)

    def chat_system(self, request: Request) -> Body:
        system = {"role": "system", "content": render(_preamble(request))}
        return self._chat(request, messages=[system, *_turns(request)])

    def chat_tools(self, request: Request) -> Body:
        functions = [tool | {"parameters": _SCHEMA} for tool in _tools(request)]
        tools = [{"type": "function", "function": function} for function in functions]
        return self._chat(request, messages=_turns(request), tools=tools)

    def responses_instructions(self, request: Request) -> Body:
        self._openai.responses.create(
            model=_MODEL,
            instructions=render(_preamble(request)),
            input=_turns(request),
            max_output_tokens=request.output_tokens,
            stream=True,
        ).close()
        return self._written.pop()

    def messages_system(self, request: Request) -> Body:
        return self._messages(request, system=render(_preamble(request)))

    def messages_tools(self, request: Request) -> Body:
        tools = [tool | {"input_schema": _SCHEMA} for tool in _tools(request)]
        return self._messages(request, tools=tools)

    def _chat(self, request: Request, **fields: Any) -> Body:
        self._openai.chat.completions.create(
            model=_MODEL, max_completion_tokens=request.output_tokens, stream=True, **fields
        ).close()
        return self._written.pop()

    def _messages(self, request: Request, **fields: Any) -> Body:
        self._anthropic.messages.create(
            model=_MODEL,
            messages=_turns(request),
            max_tokens=request.output_tokens,
            stream=True,
            **fields,
        ).close()
        return self._written.pop()

    def _record(self, request: httpx2.Request) -> httpx2.Response:
        self._written.append(Body(request.url.path, request.content))
        return httpx2.Response(200)


def _preamble(request: Request) -> list[int]:
    return request.blocks[: request.preamble_blocks]


def _tools(request: Request) -> list[dict[str, Any]]:
    """Returns one tool for each block. Only the descriptions differ between applications."""
    return [
        {"name": f"tool_{index}", "description": render([block])}
        for index, block in enumerate(_preamble(request))
    ]


def _turns(request: Request) -> list[Any]:
    return [
        {"role": "assistant" if index % 2 else "user", "content": render([block])}
        for index, block in enumerate(request.blocks[request.preamble_blocks :])
    ]
