"""Drives docs/examples/chat in Chromium through outages, broken deploys and Stops."""

import os
from contextlib import ExitStack

import pytest
from example import MESSAGE, QUESTION, Example, screenshot
from gated_model import ANSWERS, CONFIRMATION, FOLLOW_UP
from playwright.sync_api import expect
from python.tests.waiting import until

from quorate.testing import LocalCluster

REPAIR = "This answer is waiting for a repair. Send a message to try again."
RETRYING = "Something went wrong. We are trying again."
UNTIL_QUESTION = [
    MESSAGE,
    'look_up {"order":17}',
    'ask_expert {"question":"Broken?"}',
    "".join(ANSWERS["expert"]),
    'refund {"order":17}',
]
APPROVED = [*UNTIL_QUESTION, QUESTION + "Approved."]


class Application(Example):
    """The example on one node, which can skip time."""

    def __init__(self, home, stack):
        self.cluster = stack.enter_context(LocalCluster())
        self._client = self.cluster.client()
        settings = {"QUORATE_URL": self.cluster.url, "QUORATE_TOKEN": self.cluster.token}
        super().__init__(home, stack, os.environ | settings)

    def deploy(self, version, **options):
        super().deploy(version, **options)
        until(lambda: any(agent.version == version for agent in self._client.agents()))


@pytest.fixture
def app(tmp_path):
    with ExitStack() as stack:
        app = Application(tmp_path, stack)
        app.open_gates()
        yield app


def reply(number):
    return "".join(ANSWERS["reply"]).format(number=number)


def follow_up(number):
    return [FOLLOW_UP, CONFIRMATION.format(number=number)]


def send(page, message, button="Send"):
    page.get_by_label("Message").fill(message)
    page.get_by_role("button", name=button).click()
    expect(page.get_by_label("Message")).to_be_empty()


def ask_for_refund(page):
    send(page, MESSAGE)
    expect(page.locator("main p").last).to_have_text(QUESTION + "ApproveDeny")


def expect_page(page, lines, *, notice="", queued=()):
    expect(page.locator("main p")).to_have_text(lines)
    expect(page.locator("[role=status]")).to_have_text(notice)
    expect(page.locator("section p")).to_have_text(list(queued))


def test_a_ten_second_outage_of_the_model(app, page):
    ask_for_refund(page)
    app.model.is_down = True
    page.get_by_role("button", name="Approve").click()
    send(page, FOLLOW_UP)
    app.cluster.skip_time(10)
    expect_page(page, APPROVED, notice=RETRYING, queued=[FOLLOW_UP])

    app.model.is_down = False
    app.cluster.skip_time(60)
    expect_page(page, [*APPROVED, reply(1), *follow_up(2)])
    assert app.refunds() == 1


def test_a_name_error_that_is_repaired_a_minute_later(app, page):
    ask_for_refund(page)
    app.deploy("broken", is_broken=True)
    page.get_by_role("button", name="Approve").click()
    send(page, FOLLOW_UP)
    app.cluster.skip_time(60)
    assert app.refunds() == 0

    app.deploy("repaired")
    app.cluster.skip_time(60)
    expect_page(page, [*APPROVED, reply(1), *follow_up(2)])
    assert app.refunds() == 1


def test_one_refund_through_an_outage_a_broken_deploy_a_stop_and_a_reload(app, page):
    ask_for_refund(page)
    app.model.is_down = True
    page.get_by_role("button", name="Approve").click()
    until(app.refunds)
    app.cluster.skip_time(3600)
    expect_page(page, APPROVED, notice=REPAIR)
    page.reload()
    expect_page(page, APPROVED, notice=REPAIR)

    # The next message wakes the turn, which now meets a broken deploy.
    app.deploy("broken", is_broken=True)
    app.model.is_down = False
    send(page, FOLLOW_UP)
    app.cluster.skip_time(3600)
    expect_page(page, APPROVED, notice=REPAIR, queued=[FOLLOW_UP])
    screenshot(page, "paused")

    app.model.gates["reply"].clear()
    app.deploy("dev")
    begun = [*APPROVED, ANSWERS["reply"][0]]
    expect_page(page, begun, queued=[FOLLOW_UP])
    page.get_by_role("button", name="Stop", exact=True).click()

    lines = [*begun, "Stopped.", *follow_up(2)]
    expect_page(page, lines)
    page.reload()
    expect_page(page, lines)
    expect(page.get_by_role("button", name="Stop", exact=True)).to_be_disabled()
    screenshot(page, "stopped")

    assert app.refunds() == 1
    last = [message["content"] for message in app.model.messages[-3:]]
    assert last == ["The order is refunded.", ANSWERS["reply"][0], FOLLOW_UP]


def test_the_next_message_resumes_a_turn_after_an_outage_of_an_hour(app, page):
    ask_for_refund(page)
    app.model.is_down = True
    page.get_by_role("button", name="Approve").click()
    until(app.refunds)
    app.cluster.skip_time(3600)
    expect_page(page, APPROVED, notice=REPAIR)

    app.model.is_down = False
    send(page, FOLLOW_UP)
    expect_page(page, [*APPROVED, reply(1), *follow_up(2)])
    assert app.refunds() == 1


def test_new_messages_interrupt_a_question_and_an_answer(app, page):
    ask_for_refund(page)
    app.model.gates["reply"].clear()
    send(page, MESSAGE, "Interrupt")
    first = [*UNTIL_QUESTION, QUESTION + "Not decided.", "Stopped."]
    expect_page(page, [*first, *UNTIL_QUESTION, QUESTION + "ApproveDeny"])

    page.get_by_role("button", name="Approve").click()
    second = [*APPROVED, ANSWERS["reply"][0]]
    expect_page(page, [*first, *second])
    send(page, FOLLOW_UP, "Interrupt")
    expect_page(page, [*first, *second, "Stopped.", *follow_up(3)])
    assert app.refunds() == 1
