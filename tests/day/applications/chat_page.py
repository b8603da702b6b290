"""One customer's page of docs/examples/chat: the requests that it sends, and what it must show."""

import asyncio
import json
import uuid
from collections.abc import AsyncGenerator
from contextlib import ExitStack
from random import Random
from typing import Any, NoReturn

import aiohttp

from ..gates import Gate
from ..site import Site
from ..verdict import Violation, describe, expect_equal
from .chat_script import Script, Stop, Turn, render

NAMESPACE = "chat"

# As in the example's session.js.
_RETRIED_STATUSES = (401, 429, 500, 502, 503, 504)
_RETRY_SECONDS = 0.2


class _Temporary(Exception):
    """A problem that the page retries."""


class Page:
    """Like the example's page, it retries at the next node, and replaces a ticket that has ended."""

    def __init__(self, site: Site, http: aiohttp.ClientSession, ticket_url: str) -> None:
        self.ticket_url = ticket_url
        self._site = site
        self._http = http
        self._ticket: Any = None
        self._node = next(site.numbers)

    async def events(self) -> AsyncGenerator[Any, None]:
        after = 0
        while True:
            try:
                async with await self._request("GET", f"events?after={after}") as response:
                    async for event in self._parse(response):
                        after = event["offset"]
                        yield event
                raise _Temporary("the node has closed the stream")
            except (aiohttp.ClientError, _Temporary) as error:
                await self._prepare_retry(error)

    async def send(self, message: str) -> str:
        """Returns the turn's id."""
        sent = await self._post("turns", {"input": message, "content_type": "text/plain"})
        return str(sent["id"])

    async def stop(self, turn: str) -> Any:
        """Returns the turn that the stop has reached, if any."""
        return (await self._post("stop", {"turn": turn})).get("turn")

    async def decide(self, turn: str, signal: str, is_approved: bool) -> None:
        approval = Page(self._site, self._http, f"{self.ticket_url}?approval={signal}")
        body = {"turn": turn, "name": signal, "value": json.dumps(is_approved)}
        await approval._post("signal", body)

    async def _parse(self, response: aiohttp.ClientResponse) -> AsyncGenerator[Any, None]:
        is_problem = False
        async for line in response.content:
            is_problem |= line == b"event: problem\n"
            if not line.startswith(b"data:"):
                continue

            self._site.verdict.log(f"{self.ticket_url} {line.decode().strip()}")
            event = json.loads(line.removeprefix(b"data:"))
            if is_problem:
                self._fail("the stream", event)
            if event["kind"] == "data":
                event["data"] = json.loads(event["data"]["text"])
            yield event

    async def _post(self, route: str, body: object) -> Any:
        key = str(uuid.uuid4())
        while True:
            try:
                async with await self._request("POST", route, body, key) as response:
                    return await response.json()
            except (aiohttp.ClientError, _Temporary) as error:
                await self._prepare_retry(error)

    async def _request(
        self, method: str, route: str, body: object = None, key: str | None = None
    ) -> aiohttp.ClientResponse:
        ticket = self._ticket = self._ticket or await self._new_ticket()
        url = f"{ticket['urls'][self._node % len(ticket['urls'])]}/{route}"
        headers = {"Authorization": f"Bearer {ticket['token']}"}
        if key:
            headers["Idempotency-Key"] = key

        tls = self._site.balancer.tls()
        response = await self._http.request(method, url, json=body, headers=headers, ssl=tls)
        if not response.ok:
            async with response:
                self._fail(f"{method} {url}", await response.json())
        return response

    async def _new_ticket(self) -> Any:
        async with self._http.post(self.ticket_url) as response:
            if not response.ok:
                text = await response.text()
                raise Violation(f"POST {self.ticket_url} got {response.status}: {text}")
            return await response.json()

    def _fail(self, what: str, problem: Any) -> NoReturn:
        if problem["status"] == 401:
            self._ticket = None

        error = _Temporary if problem["status"] in _RETRIED_STATUSES else Violation
        raise error(f"{what} got {problem['status']}: {problem['detail']}")

    async def _prepare_retry(self, error: Exception) -> None:
        self._site.verdict.log(f"{self.ticket_url} retries after {describe(error)}")
        self._node += 1
        await asyncio.sleep(_RETRY_SECONDS)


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
        return await self._page.send(turn.message)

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
                    late = await self._page.stop(previous)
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

        await self._page.decide(task, signal, turn.is_approved)
        if turn.stop is Stop.PAYMENT:
            assert gate
            await gate.reached.wait()
            await self._stop(task)
            gate.opened.set()

    async def _stop(self, task: str) -> None:
        expect_equal("the turn that Stop reached", await self._page.stop(task), task)
