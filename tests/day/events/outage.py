"""An outage of the chat's model, which begins just as a refund is paid."""

import asyncio
from random import Random

from ..applications.chat import MODEL, Chat
from ..applications.chat_page import NAMESPACE
from ..applications.chat_script import Turn
from ..site import Site

# The outage lasts longer on a slow machine, so that it always outlasts the default attempts.
_SECONDS_MIN = 10


async def model_outage(site: Site, chat: Chat) -> None:
    """The customer's next message is already queued. Both are answered, with one refund."""
    paid = Turn(next(site.numbers), position=1, is_approved=True)
    queued = Turn(next(site.numbers), position=2, is_approved=False)
    random = Random(site.options.seed)

    async with chat.open(next(site.numbers)) as conversation, asyncio.TaskGroup() as group:
        with site.gates.closed(paid.payment) as payment:
            task = await conversation.send(paid)
            following = group.create_task(conversation.follow(paid, random))
            await payment.reached.wait()

            await conversation.send(queued)
            site.model.down.add(MODEL)

        try:
            await asyncio.sleep(_SECONDS_MIN)
            await site.await_failures(NAMESPACE, task)
        finally:
            site.model.down.remove(MODEL)

        await following
        await conversation.follow(queued, random)
