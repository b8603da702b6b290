"""A worker that pays approved claims, and keeps a history of them. It needs no agent framework.

With BROKEN set, it is a bad release: it no longer asks for the approval of a small claim, and its
check of a large one raises a `NameError`.
"""

import asyncio
import os
import urllib.request

from quorate import Cancelled, Job, Worker

VERSION = os.environ["VERSION"]
IS_BROKEN = "BROKEN" in os.environ
SMALL_AMOUNT_MAX = 100
WORDS = 8
WORD_SECONDS = 0.15

worker = Worker(concurrency=16)


def check(amount: int) -> str:
    if IS_BROKEN and amount > SMALL_AMOUNT_MAX:
        raise NameError("name 'limit' is not defined")
    return VERSION


def pay(number: int) -> str:
    with urllib.request.urlopen(os.environ["BANK_URL"], f"pay claim-{number}".encode()):
        return VERSION


async def answer(job: Job) -> str:
    words = [f"word-{index} " for index in range(WORDS)]
    for word in words:
        job.emit(word)
        await asyncio.sleep(WORD_SECONDS)
    return "".join(words)


async def is_approved(job: Job, amount: int) -> bool:
    if IS_BROKEN and amount <= SMALL_AMOUNT_MAX:
        return True

    decision = await job.signal("approval")
    return decision is not None and decision.json() is True


async def remember(job: Job, line: str) -> None:
    """Every third claim writes the whole history, so that one list gets both kinds of change."""
    # `CLIENTS` may name a release that cannot append.
    if job.json()["number"] % 3 and hasattr(job.state, "append"):
        job.state.append("history", line)
    else:
        history = await job.state.get("history", [])
        job.state.set("history", [*history, line])
    await job.state.save()


@worker.session("claim")
async def claim(job: Job, message: dict[str, int]) -> list[str]:
    """Returns the version that ran each step before the answer."""
    number = message["number"]
    amount = message["amount"]
    await remember(job, f"claim {number}")

    versions = [await job.step("look-up", lambda: VERSION)]
    if await is_approved(job, amount):
        versions.append(await job.step("check", check, amount))
        versions.append(await job.step("pay", pay, number))
        await remember(job, f"paid {number}")

    try:
        words = await job.step("answer", answer, job, interruptible=True)
    except Cancelled as stop:
        if stop.events:
            await remember(job, "".join(stop.events))
        raise

    await remember(job, words)
    return versions


worker.run()
