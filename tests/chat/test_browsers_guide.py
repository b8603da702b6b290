"""Runs the programs of docs/guides/events.md, and drives its page in Chromium."""

import os
import re
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from customer import send
from example import EXAMPLE, DevExample
from playwright.sync_api import Page, expect

GUIDE = EXAMPLE.parents[1] / "guides/events.md"
FILE = re.compile(r'^```\w+ title="([^"]+)"\n(.*?)^```', re.DOTALL | re.MULTILINE)


class Guide(DevExample):
    server = "web.py"

    def start_cluster(self, home: Path, stack: ExitStack, origin: str) -> dict[str, str]:
        env = super().start_cluster(home, stack, origin)

        files = dict(FILE.findall(GUIDE.read_text()))
        web = re.sub(r"NODES = .*", f"NODES = [{self.cluster.url!r}]", files[self.server])
        (home / self.server).write_text(web.replace('"15m"', '"3s"'))
        (home / "worker.py").write_text(files["worker.py"])
        (home / "index.html").write_text(files["index.html"])

        self.folder = home
        return env

    def restart_worker(self) -> None:
        self._restart("worker", ["worker.py"])


class TypeScriptGuide(Guide):
    server = "web.ts"

    def start_cluster(self, home: Path, stack: ExitStack, origin: str) -> dict[str, str]:
        env = super().start_cluster(home, stack, origin)
        (home / "node_modules").symlink_to(os.environ["NODE_MODULES"])
        (home / "package.json").write_text('{"type": "module"}')

        # The server takes the test's socket in place of its fixed port.
        source = (home / self.server).read_text()
        address = '8000, "localhost"'
        assert address in source
        descriptor = f"{{ fd: {self._listener.fileno()} }}"
        (home / self.server).write_text(source.replace(address, descriptor))
        return env

    def restart_web(self, **env: str) -> None:
        self._restart("web", ["--import", "tsx", self.server], program="node", **env)


@pytest.fixture(params=[Guide, TypeScriptGuide], ids=["python", "typescript"])
def app(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Guide]:
    with ExitStack() as stack:
        yield request.param(tmp_path, stack)


def test_the_page_outlasts_its_ticket_and_a_reload(page: Page) -> None:
    log = page.locator("pre")
    send(page, "one")
    expect(log).to_have_text("You said: one")

    with page.expect_response("**/ticket"):
        pass
    send(page, "two")
    expect(log).to_have_text("You said: one\nYou said: two")

    page.reload()
    expect(log).to_have_text("You said: one\nYou said: two")
