"""Streams with the `openai` package from model servers behind `agent proxy`."""

from random import Random
from typing import Any

from llm.upstream import Order
from openai import AsyncOpenAI, DefaultAsyncHttpxClient

from ..fleets import Proxy
from ..mocks import Reply
from ..site import Site
from ..verdict import expect_equal
from .base import Application

MODEL = "writer"


class Streams(Application):
    name = "streams"

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self.users = 9 if site.options.rolling else 3
        self.planned_seconds = site.options.stream_seconds
        self.proxies = [Proxy(site, "proxy-1"), Proxy(site, "proxy-2")]
        site.model.scripts[MODEL] = self._reply

    async def start(self) -> None:
        for proxy in self.proxies:
            await proxy.start()

        self._client = AsyncOpenAI(
            base_url=self.site.model_url,
            api_key=self.site.model_key,
            max_retries=0,
            timeout=None,
            http_client=DefaultAsyncHttpxClient(trust_env=False),
        )
        self.site.stack.push_async_callback(self._client.close)

    async def request(self, number: int, random: Random) -> None:
        prompt = f"stream-{number}"
        stream = await self._client.chat.completions.create(
            model=MODEL, messages=[{"role": "user", "content": prompt}], stream=True
        )
        async with stream:
            choices = [chunk.choices[0] async for chunk in stream]

        received = [choice.delta.content or choice.finish_reason for choice in choices]
        expect_equal("the reply", received, [*Order(prompt).tokens(), "stop"])
        self.site.effects.expect(f"write {prompt}")

    def _reply(self, request: Any) -> Reply:
        prompt = request["messages"][0]["content"]
        return Reply(f"write {prompt}", self.planned_seconds, Order(prompt).tokens())
