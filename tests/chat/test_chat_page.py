"""Drives docs/examples/chat in Chromium, on three servers, through reloads and kills."""

import json
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from customer import MESSAGE, QUESTION
from example import EXAMPLE, Example, screenshot
from gated_model import ANSWERS
from playwright.sync_api import expect
from with_cluster import Cluster, until


class Application(Example):
    def start_cluster(self, home: Path, stack: ExitStack, origin: str) -> dict[str, str]:
        settings = {"QUORATE_API_ALLOWED_ORIGINS": origin}
        self.cluster = Cluster(os.environ["QUORATE_BIN"], home, stack, settings)
        return self.cluster.env | self.cluster.settings

    def restart_leader(self):
        """The session's shard is one of the groups, so the leader of each is killed in turn."""
        for index in until("leaders", self._leaders):
            self._kill(index)
            until("new leaders", self._leaders)
            self.cluster.start(index)

    def restart_servers(self):
        for index in self.cluster.nodes:
            self._kill(index)
        with ThreadPoolExecutor() as pool:
            list(pool.map(self.cluster.start, list(self.cluster.nodes)))

    def restart_everything(self):
        self.kill_worker()
        self.restart_servers()
        self.restart_worker()
        self.restart_web()

    def _kill(self, index):
        self.cluster.nodes[index].kill()
        self.cluster.nodes[index].wait()

    def _leaders(self):
        """The indexes of the leading nodes, if each group has a live one."""
        nodes = json.loads(self.cluster.run("cluster", "status"))["nodes"]
        ids = {group.get("leader") for node in nodes for group in node["groups"]}
        live = {index + 1 for index, node in self.cluster.nodes.items() if node.poll() is None}
        return ids <= live and [id - 1 for id in ids]


@pytest.fixture(scope="module")
def app(tmp_path_factory):
    with ExitStack() as stack:
        yield Application(tmp_path_factory.mktemp("chat"), stack)


def transcript(number, decision):
    return [
        MESSAGE,
        'look_up {"order":17}',
        'ask_expert {"question":"Broken?"}',
        "".join(ANSWERS["expert"]),
        'refund {"order":17}',
        QUESTION + decision,
        "".join(ANSWERS["reply"]).format(number=number),
    ]


def converse(app, page, faults, *, number=1, button="Approve"):
    """Runs one turn, with a fault at each named point, and returns the lines of the page."""

    def reach(point, last_line):
        expect(page.locator("main p").last).to_have_text(last_line)
        if fault := faults.get(point):
            fault()
            expect(page.locator("main p").last).to_contain_text(last_line)

    app.model.requests.clear()
    for gate in app.model.gates.values():
        gate.clear()
    page.get_by_label("Message").fill(MESSAGE)
    page.get_by_role("button", name="Send").click()

    reach("expert", ANSWERS["expert"][0])
    app.model.gates["expert"].set()
    reach("approval", QUESTION + "ApproveDeny")
    page.get_by_role("button", name=button).click()
    reach("reply", ANSWERS["reply"][0])
    app.model.gates["reply"].set()

    # The model counts the user's messages, so this also checks the history.
    expect(page.locator("main p").last).to_contain_text(f"message {number}.")
    return page.locator("main p").all_text_contents()


def test_reloads(app, page):
    faults = dict.fromkeys(["expert", "approval", "reply"], page.reload)
    assert converse(app, page, faults) == transcript(1, "Approved.")
    assert set(app.model.requests.values()) == {1}


@pytest.mark.parametrize("point", ["expert", "approval", "reply"])
@pytest.mark.parametrize("victim", ["worker", "leader", "servers", "web", "everything"])
def test_kill(app, page, victim, point):
    refunds = app.refunds()
    first = transcript(1, "Approved.")
    assert converse(app, page, {point: getattr(app, f"restart_{victim}")}) == first
    repeated = {stage for stage, count in app.model.requests.items() if count > 1}
    assert repeated <= {point}

    both = first + transcript(2, "Denied.")
    pause = {"approval": lambda: screenshot(page, f"{victim}-{point}")}
    assert converse(app, page, pause, number=2, button="Deny") == both
    assert app.refunds() == refunds + 1

    page.reload()
    expect(page.locator("main p")).to_have_text(both)


def test_a_page_that_ignores_drops_fails_the_check(app, page):
    broken = (EXAMPLE / "index.html").read_text().replace('event.kind === "drop"', "false")
    # Chromium takes a page that came from no address for a public one.
    page.context.grant_permissions(["local-network-access"])
    page.route(app.url, lambda route: route.fulfill(body=broken, content_type="text/html"))
    page.reload()

    *before, reply = transcript(1, "Approved.")
    lines = converse(app, page, {"reply": app.restart_worker})
    assert lines == [*before, ANSWERS["reply"][0] + reply]
