"""Customers of docs/examples/chat, who send the requests that its page sends."""

import asyncio
import json
import sys
from collections.abc import AsyncGenerator
from contextlib import aclosing
from random import Random
from typing import Any

import aiohttp

from ..fleets import Fleet
from ..options import ROOT
from ..site import Site
from ..verdict import Violation, expect_equal
from .base import Application
from .chat_script import Turn, render, reply

_EXAMPLE = ROOT / "docs/examples/chat"
_MODEL = "support"
_TURNS = 3


class Chat(Application):
    name = "chat"
    planned_seconds = 10 * _TURNS

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        command = [sys.executable, str(_EXAMPLE / "support.py")]
        self.fleet = Fleet(site, self.name, command, {"MODEL": _MODEL})
        self._transcripts: dict[str, list[str]] = {}

        site.model.scripts[_MODEL] = reply
        site.processes.listeners.append(self._record_refund)

    async def start(self) -> None:
        site = self.site
        [address] = site.reserve(1)
        host, port = address.split(":")
        command = [sys.executable, "-m", "uvicorn", "web:app", "--app-dir", str(_EXAMPLE)]
        command += ["--host", host, "--port", port]
        server = await site.processes.start("chat-web", command, site.env(self.name))

        # A reused connection could cross uvicorn's idle timeout.
        connector = aiohttp.TCPConnector(force_close=True)
        self._http = aiohttp.ClientSession(
            f"http://{address}", connector=connector, timeout=aiohttp.ClientTimeout()
        )
        site.stack.push_async_callback(self._http.close)

        async def serves_page() -> bool:
            server.check_running()
            try:
                async with self._http.get("/") as response:
                    return response.ok
            except aiohttp.ClientConnectorError:
                return False

        await site.waits.until("the chat's page", serves_page)

    async def request(self, number: int, random: Random) -> None:
        """Holds one conversation, with the page open throughout."""
        chat = f"/chats/customer-{number}"
        seen: list[Any] = []
        expected: list[str] = []

        async with aclosing(self._events(chat)) as events:
            for position in range(1, _TURNS + 1):
                turn = Turn(next(self.site.numbers), position, is_approved=random.random() < 0.8)
                seen += await self._converse(chat, turn, events, random)

                expected += turn.transcript()
                expect_equal("the transcript", render(seen), expected)
                for effect in turn.effects():
                    self.site.effects.expect(effect)

                if self.site.closing.is_set():
                    break

        self._transcripts[chat] = expected

    async def verify(self) -> None:
        for chat, expected in list(self._transcripts.items()):
            turns_left = expected.count("end: completed")
            seen = []
            async with aclosing(self._events(chat)) as events:
                while turns_left:
                    seen.append(await anext(events))
                    if seen[-1]["kind"] == "end":
                        turns_left -= 1

            expect_equal(f"the transcript of {chat} after a reload", render(seen), expected)

    async def _converse(
        self, chat: str, turn: Turn, events: AsyncGenerator[Any, None], random: Random
    ) -> list[Any]:
        await self._post(f"{chat}/messages", turn.message)

        seen = []
        # A question can be dropped and shown again, and a customer answers it only once.
        answered = set()
        while True:
            seen.append(await anext(events))
            match seen[-1]:
                case {"kind": "end"}:
                    return seen
                case {"task": task, "data": {"type": "approval", "signal": signal}}:
                    if signal not in answered:
                        answered.add(signal)
                        await asyncio.sleep(random.uniform(1, 3))
                        await self._post(f"{chat}/approvals/{signal}?turn={task}", turn.is_approved)

    async def _events(self, chat: str) -> AsyncGenerator[Any, None]:
        async with self._http.get(f"{chat}/events", raise_for_status=True) as response:
            async for line in response.content:
                if line.startswith(b"data:"):
                    self.site.verdict.log(f"{chat} {line.decode().strip()}")
                    yield json.loads(line.removeprefix(b"data:"))

        raise Violation(f"the events of {chat} broke off")

    async def _post(self, path: str, value: object) -> None:
        async with self._http.post(path, json=value) as response:
            if not response.ok:
                raise Violation(f"POST {path} got {response.status}: {await response.text()}")

    def _record_refund(self, line: str) -> None:
        if line.startswith("refunding order"):
            self.site.effects.record(line)
