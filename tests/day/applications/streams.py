"""Streams with the `openai` package from model servers behind `agent proxy`."""

import asyncio
import shutil
from random import Random
from typing import Any

from llm.upstream import Order
from openai import AsyncOpenAI, DefaultAsyncHttpxClient

from .. import builds
from ..events import policies
from ..fleets import Proxy
from ..mocks import Reply, Trouble
from ..site import Site
from ..verdict import Violation, expect_equal
from . import chat
from .base import Application

MODEL = "writer"

# Only one server has this model, and it has no other.
_OTHER_MODEL = "example/Translator-1.5B"
# With an even choice among the four servers, one is left out in 1 of 10 million runs.
_FINAL_REQUESTS = 60
# The start of a prompt whose reply takes no time.
_QUICK = "quick"


class Streams(Application):
    name = "streams"

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self.users = 9 if site.options.rolling else 3
        self.planned_seconds = site.options.stream_seconds
        site.model.scripts[MODEL] = self._reply
        site.model.scripts[_OTHER_MODEL] = self._reply

        models = [MODEL, chat.MODEL]
        # The operator restarts these.
        self.proxies = [Proxy(site, "proxy-1", models), Proxy(site, "proxy-2", models)]
        self._rate_limited = Proxy(site, "rate-limited", models, Trouble.RATE_LIMITED)
        self._slow = Proxy(site, "slow", models, Trouble.SLOW)
        self._other_model = Proxy(site, "other-model", [_OTHER_MODEL])

        names = [*policies.MODEL_BALANCERS, policies.THROWING_BALANCER]
        components = builds.example_policies(site.options, *names)
        for name, component in zip(names, components, strict=True):
            shutil.copy(component, site.home / f"{name}.wasm")

    async def start(self) -> None:
        async with asyncio.TaskGroup() as starts:
            starts.create_task(policies.route_models(self.site, policies.MODEL_BALANCERS[0]))
            for proxy in [*self.proxies, self._rate_limited, self._slow, self._other_model]:
                starts.create_task(proxy.start())

        self._client = AsyncOpenAI(
            base_url=self.site.model_url,
            api_key=self.site.model_key,
            max_retries=0,
            timeout=None,
            http_client=DefaultAsyncHttpxClient(trust_env=False),
        )
        self.site.stack.push_async_callback(self._client.close)

    async def request(self, number: int, random: Random) -> None:
        await self._ask(MODEL, number)

    async def ask_each_model(self) -> None:
        async with asyncio.TaskGroup() as requests:
            for model in (MODEL, MODEL, _OTHER_MODEL, _OTHER_MODEL):
                requests.create_task(self._ask(model, next(self.site.numbers), _QUICK))

    async def verify(self) -> None:
        """Checks that the troubled servers are still in the pool."""
        numbers = self.site.numbers
        slow = self._slow.server
        admitted_before = slow.admitted

        async with asyncio.TaskGroup() as requests:
            requests.create_task(self._ask(_OTHER_MODEL, next(numbers)))
            for _ in range(_FINAL_REQUESTS):
                requests.create_task(self._ask(MODEL, next(numbers)))

        refused = self._rate_limited.server.refused
        self.site.verdict.completed["slow replies"] = admitted_before
        self.site.verdict.completed["refusals"] = refused
        if slow.admitted == admitted_before:
            raise Violation(f"the slow server got none of the last {_FINAL_REQUESTS} requests")
        if not refused:
            raise Violation("the rate-limited server got no request")

    async def _ask(self, model: str, number: int, kind: str = "stream") -> None:
        prompt = f"{kind}-{number}"
        stream = await self._client.chat.completions.create(
            model=model, messages=[{"role": "user", "content": prompt}], stream=True
        )
        async with stream:
            choices = [chunk.choices[0] async for chunk in stream]

        received = [choice.delta.content or choice.finish_reason for choice in choices]
        expect_equal("the reply", received, [*Order(prompt).tokens(), "stop"])
        self.site.effects.expect(f"write {prompt}")

    def _reply(self, request: Any) -> Reply:
        prompt = request["messages"][0]["content"]
        seconds = 0 if prompt.startswith(_QUICK) else self.planned_seconds
        return Reply(f"write {prompt}", seconds, Order(prompt).tokens())
