"""The fixed workflows of the Python test worker, which `runs.py` describes."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal

from quorate import AsyncClient, Cancelled, Job, StepFailed

# `releases.py` edits this in a copy of the file.
RELEASE = "release-a"
HOUR = 3600
RECEIPTS = 10


@dataclass(frozen=True)
class Workflows:
    job: Job
    # The function of a step that the suite directs.
    obey: Callable[[Job, str], Awaitable[object]]
    change: str | None

    async def run(self, name: str) -> object:
        return await getattr(self, name.replace("-", "_"))()

    async def step(self, name: str) -> object:
        return await self.job.step(name, self.obey, self.job, name)

    async def race(self) -> str:
        job = self.job
        signals = {asyncio.create_task(job.signal(name)): name for name in ("approve", "reject")}
        done, _ = await asyncio.wait(signals, return_when=asyncio.FIRST_COMPLETED)
        winner = next(name for branch, name in signals.items() if branch in done)

        await self.step(f"on-{winner}")
        await job.signal("close")
        return winner

    async def skip(self) -> str:
        branches = [self.step("slow"), self.job.signal("skip")]
        await asyncio.wait(map(asyncio.create_task, branches), return_when=asyncio.FIRST_COMPLETED)
        await self.step("next")
        return "done"

    async def order(self) -> str:
        try:
            await self.step("charge")
            await self.job.spawn("ship", "plain", "")
        except Cancelled:
            await self.step("refund")
            raise
        return "done"

    async def upload(self) -> str:
        try:
            await self.step("upload")
        finally:
            await self.step("tidy")
        return "done"

    async def purchase(self) -> str:
        try:
            await self.step(await self._payment())
            if self.change == "no-approval" or (await self.job.signal("approval")).text == "yes":
                await self.step("ship")
                return "shipped"
        except Cancelled:
            await self.step("undo")
            raise
        await self.step("refund")
        return "refunded"

    async def trip(self) -> str:
        await self.step(await self._payment())
        try:
            await self.job.signal("approval")
        except Cancelled:
            await self.step("undo")
            raise
        return "done"

    async def hasty_trip(self) -> str:
        async def book() -> None:
            with suppress(TimeoutError):
                await asyncio.wait_for(self.job.signal("coupon"), 0.3)
            await self.step("book")

        await asyncio.gather(self.step("quote"), book())
        return await self.trip()

    async def _payment(self) -> str:
        if self.change == "guarded-payment":
            return "pay" if await self.job.patched("pay") else "charge"
        return "pay" if self.change == "renamed-payment" else "charge"

    async def inbox(self) -> str:
        for number in range(3):
            await self.job.signal(f"message-{number}")
            await self.step(f"store-{number}")
            if self.change == "added-mail":
                await self.step(f"mail-{number}")
        return "done"

    async def cool_off(self) -> str:
        if self.change != "no-sleep":
            await self.job.sleep("cool-off", HOUR)
        await self.step("charge")
        return "done"

    async def broken(self) -> str:
        raise ValueError("a broken handler")

    async def quote(self) -> str:
        quote = asyncio.create_task(self.step("quote"))
        await self.step("charge")
        await self.step("mail")
        await quote
        return "done"

    async def mailer(self) -> str:
        for number in range(40):
            with suppress(Exception):
                await self.step(f"mail-{number}")
        return "done"

    async def stubborn(self) -> str:
        for number in range(3):
            with suppress(Cancelled):
                await self.step(f"mail-{number}")
                await self.job.sleep(f"next-{number}", HOUR)
        return "done"

    async def receipts(self) -> str:
        for number in range(RECEIPTS):
            self.job.spawn(f"receipt-{number}", "plain", "")
        return "done"

    async def receipt(self) -> str:
        self.job.spawn("receipt", "plain", "")
        await self.step("charge")
        return "done"

    async def tender(self) -> str:
        await self.job.first([self.job.spawn(name, "plain", "") for name in ("fast", "slow")])
        return "done"

    async def delegate(self) -> str:
        await self.job.spawn("purchase", "workflow", "purchase")
        return "done"

    async def forgetful(self) -> str:
        _forgotten = self.job.step("mail", self.obey, self.job, "mail")
        return "done"

    async def locked_step(self) -> str:
        async with AsyncClient() as client, client.lock("account"):
            await self.step("withdraw")
        return "done"

    async def locked_child(self) -> str:
        async with AsyncClient() as client, client.lock("account"):
            await self.job.spawn("withdraw", "plain", "")
        return "done"

    async def locked_wait(self) -> str:
        async with AsyncClient() as client, AsyncExitStack() as stack:
            await stack.enter_async_context(client.lock("account"))
            await self.job.sleep("withdraw", HOUR)
        return "done"

    async def released_lock(self) -> str:
        async with AsyncClient() as client, client.lock("account"):
            pass
        await self.step("withdraw")
        return "done"

    async def values(self) -> str:
        originals = {
            "integer-keys": {17: 3},
            "decimal": Decimal("10.50"),
            "date": datetime(2027, 1, 4, 23, 30, tzinfo=UTC),
            "set": {1, 2},
            "bytes": b"\xff\x00",
            "nested": [{"prices": {17: Decimal("0.10")}}],
        }
        for name, original in originals.items():
            restored = await self.job.step(name, originals.get, name)
            if restored != original:
                return f"{name} came back as {restored!r}"
        await self.job.signal("replay")
        return "equal"

    async def count(self) -> str:
        counts: dict[int, int] = await self.job.state.get("counts", {})
        counts[17] = counts.get(17, 0) + 1
        self.job.state.set("counts", counts)
        return f"counted {counts[17]}"

    async def unstorable(self) -> str:
        async def charge() -> object:
            await self.obey(self.job, "charge")
            return object()

        try:
            await self.job.step("charge", charge)
        except Exception:  # noqa: BLE001 - no error may get here
            await self.step("charge-again")
        return "done"

    async def _pay(self, name: str, timeout: float | None = None) -> object:
        return await self.job.step(name, self.obey, self.job, name, once=True, timeout=timeout)

    async def transfer(self) -> object:
        await self.step("quote")
        try:
            receipt = await self._pay("pay")
        except Cancelled as cancel:
            await self.step("-".join(["undo", *cancel.in_doubt]))
            raise
        except StepFailed:
            await self.step("decline")
            return "declined"

        await self.step("mail")
        return receipt

    async def hasty_transfer(self) -> object:
        return await self._pay("pay", timeout=30)

    async def transfers(self) -> str:
        await asyncio.gather(self._pay("pay-0"), self._pay("pay-1"))
        return "done"

    async def quoted_transfer(self) -> str:
        async def quote() -> None:
            if self.job.attempt == 1:
                raise ConnectionError("no quote")

        await asyncio.gather(self._pay("pay"), self.job.step("quote", quote))
        return "done"

    async def plan(self, approved: str = "refund") -> str:
        async def price(item: str) -> str:
            await self.obey(self.job, f"price-{item}")
            return "done"

        async def refund(item: str) -> str:
            await self.obey(self.job, f"refund-{item}")
            return "done"

        def echo(*arguments: object, **keywords: object) -> object:
            return [*arguments, keywords] if keywords else arguments

        try:
            result = await self.job.run_code(
                "plan",
                "the source",
                language="python",
                tools={"price": price, "refund": refund, "echo": echo},
                approve=[approved],
                once=["refund"],
                retries=1,
                backoff=0.001,
            )
        except Cancelled:
            await self.step("undo")
            raise

        error = result.error
        described = error and [error.type, error.message, error.line, str(error)]
        return json.dumps([result.value, result.printed, described])

    async def misspelt_plan(self) -> str:
        return await self.plan("refunds")
