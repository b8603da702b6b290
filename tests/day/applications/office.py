"""The users of programs/office.py: long reports, short calls, and attachments in every kind of record."""

import itertools
import math
import sys
from dataclasses import dataclass
from random import Random

from llm.upstream import Order

from ..fleets import Fleet
from ..options import PROGRAMS
from ..site import Site
from ..verdict import Violation, expect_equal
from .base import Application

NAMESPACE = "office"
SLOTS = 3

_PLACES = ("input", "state", "step", "result", "signal", "event")
# A value with this many bytes is itself stored as a blob. An event cannot be that large.
_LARGE_BYTES = 70_000


def fleet(site: Site) -> Fleet:
    command = [sys.executable, str(PROGRAMS / "office.py"), str(SLOTS)]
    return Fleet(site, NAMESPACE, command)


class Reports(Application):
    """A workflow whose steps stream from the model, and which outlasts several deploys."""

    name = "reports"

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self.planned_seconds = 100 + 4 * site.options.stream_seconds

    async def request(self, number: int, random: Random) -> None:
        count = math.ceil(self.planned_seconds / self.site.options.stream_seconds)
        sections = [f"report-{number}/{index}" for index in range(count)]
        result = await self.site.client(NAMESPACE).run("report", sections)

        expect_equal("the report", result.json(), ["".join(Order(it).tokens()) for it in sections])
        for section in sections:
            self.site.effects.expect(f"write {section}")


class Payments(Application):
    """Calls, which have no journal. The client repeats none that may have run."""

    name = "payments"
    pause_seconds = 0.2

    async def request(self, number: int, random: Random) -> None:
        payment = f"pay invoice-{number}"
        client = self.site.client(NAMESPACE)
        self.site.open_calls.add(number)
        try:
            reply = await client.call("pay", payment, timeout=self.site.options.hang_limit)
        finally:
            self.site.open_calls.remove(number)

        expect_equal("the receipt", reply.json(), {"receipt": payment})
        self.site.effects.expect(payment)


@dataclass(frozen=True)
class Attachment:
    name: str
    digest: str
    content: bytes


class Attachments(Application):
    """Files whose digest is in exactly one record."""

    name = "attachments"
    pause_seconds = 4

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self.filed: list[Attachment] = []
        self._places = itertools.cycle(_PLACES)

    async def request(self, number: int, random: Random) -> None:
        client = self.site.client(NAMESPACE)
        content = random.randbytes(2000)
        digest = await client.put_blob(content)
        # An upload that nothing has referred to is kept for an hour in any case. This key ends that
        # protection, so a compaction deletes the blob if the servers miss its other reference.
        await client.put(f"drafts/{number}", digest)

        place = next(self._places)
        padding = 0 if place == "event" else random.choice([0, 0, _LARGE_BYTES])
        note = f"see {digest}" + " " * padding
        message = {"place": place, "reversed": note[::-1]}
        if place == "input":
            message["note"] = note

        turn = await client.session("file", f"file-{number}").send(message)
        if place == "signal":
            await client.signal(turn, "note", note)
        await client.result(turn)

        await client.delete(f"drafts/{number}")
        self.filed.append(Attachment(f"the attachment in the {place} of {turn}", digest, content))

    async def verify(self) -> None:
        client = self.site.client(NAMESPACE)
        for attachment in list(self.filed):
            async with self.site.checked(self.name, attachment.name):
                if await client.get_blob(attachment.digest) != attachment.content:
                    raise Violation("the content has changed")
