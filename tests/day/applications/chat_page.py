"""One customer's page of docs/examples/chat: the requests that it sends, and what it must show."""

import asyncio
import json
from collections.abc import AsyncGenerator
from contextlib import ExitStack
from random import Random
from typing import Any

import aiohttp

from ..gates import Gate
from ..site import Site
from ..verdict import Violation, expect_equal
from .chat_script import Script, Stop, Turn, render

NAMESPACE = "chat"


class Page:
    def __init__(self, site: Site, http: aiohttp.ClientSession, path: str) -> None:
        self.path = path
        self._site = site
        self._http = http

    async def events(self) -> AsyncGenerator[Any, None]:
        async with self._http.get(f"{self.path}/events", raise_for_status=True) as response:
            async for line in response.content:
                if line.startswith(b"data:"):
                    self._site.verdict.log(f"{self.path} {line.decode().strip()}")
                    yield json.loads(line.removeprefix(b"data:"))

        raise Violation(f"the events of {self.path} broke off")

    async def post(self, route: str, value: object = None) -> Any:
        path = f"{self.path}/{route}"
        async with self._http.post(path, json=value) as response:
            if not response.ok:
                raise Violation(f"POST {path} got {response.status}: {await response.text()}")
            return await response.json()


class Conversation:
    """The turns of one chat, with the page open throughout."""

    def __init__(
        self, site: Site, script: Script, page: Page, events: AsyncGenerator[Any, None]
    ) -> None:
        self.transcript: list[str] = []
        self._site = site
        self._script = script
        self._page = page
        self._events = events
        self._seen: list[Any] = []
        self._ended: list[Turn] = []

    async def send(self, turn: Turn) -> str:
        """Returns the turn's id."""
        if not turn.is_paid:
            self._site.effects.forbid(turn.payment)
        return str(await self._page.post("messages", turn.message))

    async def follow(self, turn: Turn, random: Random) -> None:
        """Acts as the customer until the turn ends, and checks what the turn has left."""
        with ExitStack() as stack:
            gate = None
            if turn.stop in (Stop.PAYMENT, Stop.ANSWER):
                held = turn.payment if turn.stop is Stop.PAYMENT else turn.answer
                gate = stack.enter_context(self._site.gates.closed(held))
            task = await self._await_end(turn, gate, random)

        self.transcript += turn.transcript()
        expect_equal("the transcript", render(self._seen), self.transcript)
        for earlier in self._ended:
            self._script.expect_remembered(earlier, by=turn)
        if turn.stop:
            await self._site.expect_stopped(NAMESPACE, task)

        self._ended.append(turn)
        for effect in turn.effects():
            self._site.effects.expect(effect)

    async def _await_end(self, turn: Turn, gate: Gate | None, random: Random) -> str:
        """Returns the turn's id."""
        previous = self._seen[-1]["task"] if self._seen else None
        # A question can be dropped and shown again, and a customer answers it only once.
        answered = set()

        while True:
            self._seen.append(await anext(self._events))
            match self._seen[-1]:
                case {"kind": "end", "task": task}:
                    return str(task)
                case {"data": {"type": "user"}} if previous:
                    late = await self._page.post(f"stop?turn={previous}")
                    expect_equal("the turn that a late Stop reached", late, None)
                case {"task": task, "data": {"type": "approval", "signal": signal}}:
                    if signal not in answered:
                        answered.add(signal)
                        await asyncio.sleep(random.uniform(1, 3))
                        await self._answer(turn, task, signal, gate)
                case {"task": task, "data": {"type": "text"}} if turn.stop is Stop.ANSWER:
                    # The model stays silent after these words, until the turn has ended.
                    if render(self._seen)[-1] == f"reply: {turn.words}":
                        await self._stop(task)

    async def _answer(self, turn: Turn, task: str, signal: str, gate: Gate | None) -> None:
        if turn.stop is Stop.QUESTION:
            await self._stop(task)
            return

        await self._page.post(f"approvals/{signal}?turn={task}", turn.is_approved)
        if turn.stop is Stop.PAYMENT:
            assert gate
            await gate.reached.wait()
            await self._stop(task)
            gate.opened.set()

    async def _stop(self, task: str) -> None:
        expect_equal("the turn that Stop reached", await self._page.post(f"stop?turn={task}"), task)
