"""A burst of messages to a session whose queue is full.

Thousands of turns would take minutes to run, so reminders for tomorrow fill the queue. The senders
are then stuck until the operator cancels a few reminders, and all messages pass through that gap.
"""

import asyncio

from quorate import AsyncClient

from ..applications.office import NAMESPACE, SLOTS
from ..site import Site
from ..verdict import expect_equal
from ..waiting import Hang

# The unfinished turns that a session accepts from clients. Tasks may send as many again.
_TURNS_MAX = 4096
_GAP = 16
_REMINDERS_PER_TASK = 255
# More senders than two replicas have slots.
_SENDERS = 2 * SLOTS + 1
_MESSAGES_PER_SENDER = 5


async def burst(site: Site) -> None:
    client = site.client(NAMESPACE)
    inbox = f"inbox-{next(site.numbers)}"
    await _fill(site, client, inbox)

    batches = [
        [f"message-{sender}/{index}" for index in range(_MESSAGES_PER_SENDER)]
        for sender in range(_SENDERS)
    ]
    senders = await client.submit_many("send", [{"inbox": inbox, "messages": it} for it in batches])
    await asyncio.gather(_expect_other_work(site, client), _expect_diagnosis(site, inbox))

    await site.cluster.run(f"task cancel --queue gap -n {NAMESPACE}")
    async with site.checked("burst", "the delivery of the messages"):
        await asyncio.gather(*map(client.result, senders))
        await _expect_messages(site, client, inbox, batches)

    await site.cluster.run(f"task cancel --queue reminders -n {NAMESPACE}")
    for queue in ("gap", "reminders"):
        await site.cluster.run(f"task rm --queue {queue} -n {NAMESPACE}")


async def _fill(site: Site, client: AsyncClient, inbox: str) -> None:
    await client.submit_many(
        "inbox",
        ["reminder"] * _TURNS_MAX,
        delay=86400,
        queue="reminders",
        fields={"session": inbox},
    )

    tasks = (_TURNS_MAX - _GAP) // _REMINDERS_PER_TASK
    for queue, count in [("gap", _GAP)] + [("reminders", _REMINDERS_PER_TASK)] * tasks:
        async with site.waits.limit("a batch of reminders"):
            await client.run("remind", {"inbox": inbox, "queue": queue, "count": count})

    info = await client.session("inbox", inbox).info()
    expect_equal("the length of the full queue", info.open_turns, 2 * _TURNS_MAX)


async def _expect_other_work(site: Site, client: AsyncClient) -> None:
    async with site.checked("burst", "other work of the senders' worker"):
        await client.result(await client.session("inbox", "bystander").send("hello"))


async def _expect_diagnosis(site: Site, inbox: str) -> None:
    async def names_inbox() -> bool:
        return any(inbox in problem for problem in await site.cluster.problems())

    try:
        await site.waits.until("the diagnosis", names_inbox, interval=2)
    except Hang:
        site.verdict.fail("doctor", f"no problem names {inbox}, whose full queue blocks senders")


async def _expect_messages(
    site: Site, client: AsyncClient, inbox: str, batches: list[list[str]]
) -> None:
    session = client.session("inbox", inbox)

    async def has_only_reminders() -> bool:
        return (await session.info()).open_turns == 2 * _TURNS_MAX - _GAP

    await site.waits.until("the turns of the messages", has_only_reminders)

    received = await session.state("received", [])
    for batch in batches:
        expect_equal("one sender's messages", [it for it in received if it in batch], batch)
