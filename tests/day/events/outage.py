"""An outage of the chat's model, which begins just as a refund is paid."""

import asyncio
from random import Random

from ..applications.chat import MODEL, Chat
from ..applications.chat_page import Conversation
from ..applications.chat_script import Turn
from ..site import Site

# Longer than three attempts last, with the `openai` package's own retries in each.
_SECONDS = 10


async def model_outage(site: Site, chat: Chat) -> None:
    """The customer's next message is already queued. Both are answered, with one refund."""
    paid = Turn(next(site.numbers), position=1, is_approved=True)
    queued = Turn(next(site.numbers), position=2, is_approved=False)
    random = Random(site.options.seed)

    async with chat.open(next(site.numbers)) as conversation, asyncio.TaskGroup() as group:
        group.create_task(_fail_model(site, conversation, paid, queued))
        await conversation.converse(paid, random)
        await conversation.follow(queued, random)


async def _fail_model(site: Site, conversation: Conversation, paid: Turn, queued: Turn) -> None:
    with site.gates.closed(paid.payment) as payment:
        await payment.reached.wait()
        await conversation.send(queued)
        site.model.down.add(MODEL)

    try:
        await site.waits.until("a refused request", lambda: site.model.refused[paid.answer])
        await asyncio.sleep(_SECONDS)
    finally:
        site.model.down.remove(MODEL)
