"""The manual's order workflow: in Python and TypeScript workers, and hosted in two ways."""

import asyncio
import re
import shutil
import sys
from random import Random

from quorate import Payload

from .. import builds
from ..fleets import Fleet
from ..options import PROGRAMS
from ..site import Site
from ..verdict import expect_equal
from .base import Application

_SETUP = """\
[[deployment]]
namespace = "{namespace}"
name = "order"
plugin = "order.wasm"
replicas = {replicas}
env.REVISION = "{revision}"

[[quota]]
namespace = "{namespace}"
name = "shop"
rate = "{revision}/s"
burst = 2
"""


class _Orders(Application):
    async def place(self, order: object, random: Random) -> tuple[str, Payload]:
        client = self.site.client(self.name)
        task = await client.submit("order", order)
        self.site.verdict.log(f"{self.name}: {order} is task {task}")

        # The approval arrives before some workflows wait for it, and after others have suspended.
        await asyncio.sleep(random.uniform(0, 5))
        await client.signal(task, "approval", {"by": "finance"})
        return task, await client.result(task)


class PythonOrders(_Orders):
    name = "python-orders"
    users = 2

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        command = [sys.executable, str(PROGRAMS / "order.py")]
        self.fleet = Fleet(site, self.name, command)

    async def request(self, number: int, random: Random) -> None:
        _, result = await self.place({"items": [f"book-{number}", "pen"]}, random)

        expect_equal("the result", result.json(), [f"shipped book-{number}", "shipped pen"])
        self.site.effects.expect(f"charge book-{number}")


class _LampOrders(_Orders):
    """The users of programs/order.ts."""

    users = 2

    async def request(self, number: int, random: Random) -> None:
        _, result = await self.place({"items": [f"lamp-{number}"]}, random)

        expect_equal("the result", result.text, "done")
        self.site.effects.expect(f"charge lamp-{number}")
        self.site.effects.expect(f"postage lamp-{number}")


class TypeScriptOrders(_LampOrders):
    name = "typescript-orders"

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self.fleet = Fleet(site, self.name, ["node", builds.typescript_order(site.options)])


class SourceOrders(_LampOrders):
    """The same file, deployed from source."""

    name = "source-orders"

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self._file = builds.source_order(site.options, site.home / self.name)

    async def start(self) -> None:
        await self.deploy()

    async def deploy(self) -> None:
        """Renames a step each time, so a run that changed its version would pause or pay twice."""
        step = f'job.step("charge-{next(self.site.numbers)}"'
        source, count = re.subn(r'job\.step\("charge[^"]*"', step, self._file.read_text())
        assert count == 1, "the example no longer has the step `charge`"
        self._file.write_text(source)

        site = self.site
        flags = f"--replicas 2 --concurrency 4 --http {site.bank_host} -e BANK_URL={site.bank_url}"
        await site.cluster.run(f"agent deploy {self.name}/order.ts -n {self.name} {flags}")


class HostedOrders(_Orders):
    name = "hosted-orders"

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        shutil.copy(builds.hosted_order(site.options), site.home)
        site.processes.listeners.append(self._record_payment)

    async def start(self) -> None:
        await self.apply(replicas=2)

    async def apply(self, replicas: int) -> None:
        """Edits the setup file and applies it, as in docs/operate/setup-in-git.md."""
        revision = next(self.site.numbers)
        setup = _SETUP.format(namespace=self.name, replicas=replicas, revision=revision)
        (self.site.home / "setup.toml").write_text(setup)
        await self.site.cluster.run("apply -f setup.toml")

        drift = await self.site.cluster.run("apply -f setup.toml --dry-run")
        expect_equal("the drift after `apply`", drift["changes"], [])

    async def request(self, number: int, random: Random) -> None:
        task, result = await self.place(f"vase-{number},pen", random)

        expect_equal("the result", result.text, f"shipped vase-{number}\nshipped pen")
        self.site.effects.expect(f"pay {task}/charge")

    def _record_payment(self, line: str) -> None:
        if payment := re.search(r"paying with key \S*?-(\w+/\w+)", line):
            self.site.effects.record(f"pay {payment[1]}")
