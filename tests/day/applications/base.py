"""What an application provides, and the users who keep it busy."""

import asyncio
from abc import ABC, abstractmethod
from contextlib import suppress
from random import Random

from ..site import Site


class Application(ABC):
    name: str
    users = 1
    # The mean time between two requests of a user.
    pause_seconds = 1.0
    # The time that a request takes by design, which does not count towards a hang.
    planned_seconds = 0.0

    def __init__(self, site: Site) -> None:
        self.site = site

    async def start(self) -> None:
        """Starts whatever the application needs besides its workers."""

    @abstractmethod
    async def request(self, number: int, random: Random) -> None:
        """Does one thing as a user, without any retry, and raises unless the outcome is right."""

    async def verify(self) -> None:
        """Runs after the last request, for example to check that stored data is still whole."""

    async def simulate_user(self, user: int) -> None:
        site = self.site
        random = Random(f"{site.options.seed}/{self.name}/{user}")
        # Staggered users have requests at every stage when an event begins.
        await self._pause(self.planned_seconds * user / self.users)

        while not site.closing.is_set():
            number = next(site.numbers)
            async with site.checked(self.name, f"request {number}", self.planned_seconds):
                await self.request(number, random)
                site.verdict.completed[self.name] += 1

            await self._pause(random.uniform(0, 2 * self.pause_seconds))

    async def _pause(self, seconds: float) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self.site.closing.wait(), seconds)
