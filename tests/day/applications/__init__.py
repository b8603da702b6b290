"""The applications of a run. To add one, list it in `all`, and its workers in `fleets`."""

import asyncio

from ..site import Site
from . import office
from .base import Application
from .chat import Chat
from .claims import Claims
from .orders import HostedOrders, PythonOrders, SourceOrders, TypeScriptOrders
from .streams import Streams


class Applications:
    def __init__(self, site: Site) -> None:
        python_orders = PythonOrders(site)
        typescript_orders = TypeScriptOrders(site)
        self.chat = Chat(site)
        self.claims = Claims(site)
        self.hosted_orders = HostedOrders(site)
        self.source_orders = SourceOrders(site)
        self.streams = Streams(site)
        self.attachments = office.Attachments(site)

        self.all: list[Application] = [
            self.chat,
            self.claims,
            python_orders,
            typescript_orders,
            self.hosted_orders,
            self.source_orders,
            self.streams,
            self.attachments,
            office.Reports(site),
            office.Payments(site),
        ]
        # The claims worker is left out, because its releases are events of their own.
        self.fleets = [
            self.chat.fleet,
            python_orders.fleet,
            typescript_orders.fleet,
            office.fleet(site),
        ]
        self._site = site

    async def start(self) -> None:
        async with asyncio.TaskGroup() as starts:
            for application in self.all:
                starts.create_task(application.start())
            for fleet in self.fleets:
                starts.create_task(fleet.scale_up())

    async def verify(self) -> None:
        for application in self.all:
            async with self._site.checked(application.name, "the final check"):
                await application.verify()
