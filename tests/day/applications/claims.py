"""The users of programs/claims.py, who press Stop at any moment."""

import asyncio
import sys
from contextlib import suppress
from dataclasses import dataclass
from random import Random

from quorate import QuorateError

from ..fleets import Fleet
from ..options import PROGRAMS
from ..site import Site
from ..verdict import Violation, expect_equal
from .base import Application

NAMESPACE = "claims"
# The broken release skips the approval of the first, and fails on the second.
SMALL_AMOUNT = 50
LARGE_AMOUNT = 500

_ANSWER = "".join(f"word-{index} " for index in range(8))
# A little more than an approved claim takes, so that some Stops come too late.
_STOP_SECONDS_MAX = 4


@dataclass(frozen=True)
class Claim:
    number: int
    session: str
    turn: str
    is_approved: bool

    @property
    def payment(self) -> str:
        return f"pay claim-{self.number}"

    def history(self, is_paid: bool, words: str) -> list[str]:
        lines = [f"claim {self.number}"]
        if is_paid:
            lines.append(f"paid {self.number}")
        if words:
            lines.append(words)
        return lines


class Claims(Application):
    name = NAMESPACE
    users = 2

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self.fleet = Fleet(site, NAMESPACE, [sys.executable, str(PROGRAMS / "claims.py")])
        # The history that each session must have, once its turns so far have ended.
        self._histories: dict[str, list[str]] = {}

    async def start(self) -> None:
        await self.fleet.scale_up()

    async def request(self, number: int, random: Random) -> None:
        """Sends two claims to one session, and presses Stop for the first, twice."""
        session = f"customer-{number}"
        first = await self.file(session, is_approved=random.random() < 0.8)
        await self.decide(first)
        second = await self.file(session, is_approved=False)

        # After the last event, a late Stop would only prolong the run.
        with suppress(TimeoutError):
            await asyncio.wait_for(self.site.closing.wait(), random.uniform(0, _STOP_SECONDS_MAX))
        if await self._stop(first) not in (first.turn, None):
            raise Violation(f"the Stop for {first.turn} reached another turn")
        await self._expect_stopped(first)

        expect_equal("the turn that a late Stop reached", await self._stop(first), None)
        await self.decide(second)
        await self.expect_completed(second)
        await self.expect_history(session)

    async def file(self, session: str, is_approved: bool, amount: int = LARGE_AMOUNT) -> Claim:
        number = next(self.site.numbers)
        message = {"number": number, "amount": amount}
        turn = await self.site.client(NAMESPACE).session("claim", session).send(message)
        self.site.verdict.log(f"claim {number} is turn {turn} of {session}")

        claim = Claim(number, session, turn, is_approved)
        if not is_approved:
            self.site.effects.forbid(claim.payment)
        return claim

    async def decide(self, claim: Claim) -> None:
        await self.site.client(NAMESPACE).signal(claim.turn, "approval", claim.is_approved)

    async def await_question(self, claim: Claim) -> None:
        async def is_waiting() -> bool:
            return "waiting" in await self.site.unfinished_task(NAMESPACE, claim.turn)

        await self.site.waits.until(f"the question of {claim.turn}", is_waiting)

    async def expect_completed(self, claim: Claim) -> set[str]:
        """Returns the versions that ran the claim's steps. Call it in the order of the turns."""
        result = await self.site.client(NAMESPACE).result(claim.turn)
        expect_equal(f"the words of {claim.turn}", await self._words(claim), _ANSWER)

        self._expect(claim, claim.is_approved, _ANSWER)
        return set(result.json())

    async def expect_history(self, name: str) -> None:
        history = await self.site.client(NAMESPACE).session("claim", name).state("history", [])
        expect_equal(f"the history of {name}", history, self._histories.pop(name))

    async def _stop(self, claim: Claim) -> str | None:
        session = self.site.client(NAMESPACE).session("claim", claim.session)
        stopped = await session.stop(turn=claim.turn)
        self.site.verdict.log(f"the Stop for {claim.turn} reached {stopped}")
        return stopped

    async def _expect_stopped(self, claim: Claim) -> None:
        """However far the turn came, its history must agree with the bank and with its events."""
        # The task's record says more than this error.
        with suppress(QuorateError):
            await self.site.client(NAMESPACE).result(claim.turn)

        task = await self.site.task(NAMESPACE, claim.turn)
        if task["state"] == "completed":
            await self.expect_completed(claim)
            return

        await self.site.expect_stopped(NAMESPACE, claim.turn)
        is_paid = self.site.effects.has_happened(claim.payment)
        self._expect(claim, is_paid, await self._words(claim))

    def _expect(self, claim: Claim, is_paid: bool, words: str) -> None:
        self._histories.setdefault(claim.session, []).extend(claim.history(is_paid, words))
        if is_paid:
            self.site.effects.expect(claim.payment)

    async def _words(self, claim: Claim) -> str:
        """The text that a reader of the session is left with."""
        session = self.site.client(NAMESPACE).session("claim", claim.session)
        words: dict[int, str] = {}
        async for event in session.events(follow=False):
            if event.kind == "data" and event.task == claim.turn:
                words[event.offset] = event.json()
            for first, last in event.dropped or []:
                words = {at: word for at, word in words.items() if not first <= at <= last}

        return "".join(words.values())
