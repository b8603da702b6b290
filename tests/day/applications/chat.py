"""Customers of docs/examples/chat, some of whom press Stop."""

import itertools
import sys
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from random import Random

import aiohttp

from ..fleets import Fleet
from ..options import PROGRAMS, ROOT
from ..site import Site
from ..verdict import expect_equal
from .base import Application
from .chat_page import NAMESPACE, Conversation, Page
from .chat_script import Script, Stop, Turn, render

MODEL = "support"

_EXAMPLE = ROOT / "docs/examples/chat"
_TURNS = 3


class Chat(Application):
    name = NAMESPACE
    planned_seconds = 12 * _TURNS

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        command = [sys.executable, str(PROGRAMS / "chat.py"), str(_EXAMPLE / "support.py")]
        self.fleet = Fleet(site, self.name, command, {"MODEL": MODEL})
        self._transcripts: list[tuple[Page, list[str]]] = []
        # In turn, so that even a short run has each kind.
        self._stops = itertools.cycle([Stop.PAYMENT, Stop.ANSWER, Stop.QUESTION, None, None])

        self._script = Script()
        site.model.scripts[MODEL] = self._script.reply

    async def start(self) -> None:
        site = self.site
        [address] = site.reserve(1)
        host, port = address.split(":")
        command = [sys.executable, "-m", "uvicorn", "web:app", "--app-dir", str(_EXAMPLE)]
        command += ["--host", host, "--port", port]
        server = await site.processes.start("chat-web", command, site.env(self.name))

        # A reused connection could cross uvicorn's idle timeout.
        connector = aiohttp.TCPConnector(force_close=True)
        self._http = aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout())
        self._url = f"http://{address}"
        site.stack.push_async_callback(self._http.close)

        async def serves_page() -> bool:
            server.check_running()
            try:
                async with self._http.get(self._url) as response:
                    return response.ok
            except aiohttp.ClientConnectorError:
                return False

        await site.waits.until("the chat's page", serves_page)

    async def request(self, number: int, random: Random) -> None:
        """Holds one conversation. Its last turn shows what the model is told of the others."""
        async with self.open(number) as conversation:
            for position in range(1, _TURNS + 1):
                stop = next(self._stops) if position < _TURNS else None
                is_approved = stop is not None or random.random() < 0.6
                turn = Turn(next(self.site.numbers), position, is_approved, stop)
                await conversation.send(turn)
                await conversation.follow(turn, random)

                if self.site.closing.is_set():
                    break

    @asynccontextmanager
    async def open(self, number: int) -> AsyncIterator[Conversation]:
        page = Page(self.site, self._http, f"{self._url}/chats/customer-{number}/ticket")
        async with aclosing(page.events()) as events:
            conversation = Conversation(self.site, self._script, page, events)
            yield conversation

        self._transcripts.append((page, conversation.transcript))

    async def verify(self) -> None:
        for page, expected in list(self._transcripts):
            turns_left = sum(line.startswith("end: ") for line in expected)
            seen = []
            async with aclosing(page.events()) as events:
                while turns_left:
                    seen.append(await anext(events))
                    if seen[-1]["kind"] == "end":
                        turns_left -= 1

            what = f"the transcript after a reload, with {page.ticket_url}"
            expect_equal(what, render(seen), expected)
