"""Calls with the `openai` and `anthropic` packages, and checks where each request went."""

import asyncio
import itertools
import ssl
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

import anthropic
import openai

from model_server import ModelServer
from processes import TIMEOUT
from upstream import Order


class Api(StrEnum):
    CHAT = "chat"
    RESPONSES = "responses"
    MESSAGES = "messages"


class Packages:
    """Both packages' clients for one URL. They never repeat a request."""

    def __init__(self, url: str, token: str, tls: ssl.SSLContext) -> None:
        settings: dict[str, Any] = {"api_key": token, "max_retries": 0, "timeout": TIMEOUT}
        self._openai = openai.AsyncOpenAI(
            base_url=f"{url}/v1/http/llm/v1",
            http_client=openai.DefaultAsyncHttpxClient(verify=tls, trust_env=False),
            **settings,
        )
        self._anthropic = anthropic.AsyncAnthropic(
            base_url=f"{url}/v1/http/llm",
            http_client=anthropic.DefaultAsyncHttpxClient(verify=tls, trust_env=False),
            **settings,
        )

    async def close(self) -> None:
        await self._openai.close()
        await self._anthropic.close()

    async def ask(self, api: Api, texts: Sequence[str], max_tokens: int, **fields: Any) -> str:
        """Returns the reply. `texts` are the user's and the assistant's messages, in turn."""
        turns: list[Any] = [
            {"role": "assistant" if index % 2 else "user", "content": text}
            for index, text in enumerate(texts)
        ]

        match api:
            case Api.CHAT:
                return await self._chat(messages=turns, max_completion_tokens=max_tokens, **fields)
            case Api.RESPONSES:
                return await self._respond(input=turns, max_output_tokens=max_tokens, **fields)
            case Api.MESSAGES:
                return await self._message(messages=turns, max_tokens=max_tokens, **fields)

    async def _chat(self, **fields: Any) -> str:
        reply = await self._openai.chat.completions.create(**fields)
        if fields.get("stream"):
            return "".join([chunk.choices[0].delta.content async for chunk in reply])
        return str(reply.choices[0].message.content)

    async def _respond(self, **fields: Any) -> str:
        reply = await self._openai.responses.create(**fields)
        if fields.get("stream"):
            return "".join([event.delta async for event in reply])
        return str(reply.output_text)

    async def _message(self, **fields: Any) -> str:
        reply = await self._anthropic.messages.create(**fields)
        if fields.get("stream"):
            return "".join([event.delta.text async for event in reply])
        return str(reply.content[0].text)


@dataclass(frozen=True)
class Outcome:
    id: str
    reply: str = ""
    error: Exception | None = None


class Load:
    """Asks for each model through each API, streamed and not."""

    def __init__(self, packages: Packages, models: Sequence[str]) -> None:
        self.outcomes: list[Outcome] = []
        self._packages = packages
        self._numbers = itertools.count()
        self._kinds = itertools.cycle(itertools.product(Api, (True, False), models))

    @asynccontextmanager
    async def running(self, concurrency: int) -> AsyncIterator[None]:
        """Keeps requests in flight during a `with` block, and then lets them end."""
        stopped = asyncio.Event()

        async def keep_sending() -> None:
            while not stopped.is_set():
                self.outcomes.append(await self._send())

        senders = [asyncio.create_task(keep_sending()) for _ in range(concurrency)]
        try:
            yield
        finally:
            stopped.set()
            await asyncio.gather(*senders)

    async def _send(self) -> Outcome:
        id = f"request-{next(self._numbers)}"
        api, stream, model = next(self._kinds)
        try:
            reply = await self._packages.ask(api, [id], max_tokens=100, model=model, stream=stream)
        except Exception as error:  # noqa: BLE001 - `violations` reports it
            return Outcome(id, error=error)
        return Outcome(id, reply)


def violations(outcomes: Sequence[Outcome], servers: Sequence[ModelServer]) -> list[str]:
    """Lists all that went wrong, once every request has ended."""
    found = []
    runs: Counter[str] = Counter()

    for server in servers:
        for arrival in server.arrivals:
            if arrival.model not in server.models:
                found.append(f"{arrival.id} reached the wrong model at {server.name}")
            if arrival.has_credential:
                found.append(f"{arrival.id} showed its token to {server.name}")

        counts = Counter(arrival.id for arrival in server.arrivals)
        found += [f"{id} reached {server.name} again" for id, count in counts.items() if count > 1]
        if not counts:
            found.append(f"{server.name} got no request")
        if not server.is_rate_limited:
            runs += counts

    for outcome in outcomes:
        if outcome.error is not None:
            found.append(f"{outcome.id} failed: {outcome.error!r}")
        elif outcome.reply != "".join(Order(outcome.id).tokens()):
            found.append(f"{outcome.id} got a wrong reply: {outcome.reply!r}")
        if runs[outcome.id] > 1:
            found.append(f"{outcome.id} ran {runs[outcome.id]} times")
    return found
