"""Drives docs/examples/chat in Chromium through outages, broken deploys and Stops."""

from contextlib import ExitStack

import pytest
from customer import (
    APPROVED,
    MESSAGE,
    QUESTION,
    UNTIL_QUESTION,
    approve,
    ask_for_refund,
    expect_page,
    follow_up,
    reply,
    send,
)
from example import DevExample, screenshot
from gated_model import ANSWERS, FOLLOW_UP
from playwright.sync_api import Page, expect
from python.tests.waiting import until

SLOW = "This is taking longer than usual. Send a message to try again."


@pytest.fixture
def app(tmp_path):
    with ExitStack() as stack:
        app = DevExample(tmp_path, stack)
        app.open_gates()
        yield app


def await_status(app: DevExample, page: Page, status: str) -> None:
    until(lambda: app.session(page).info().status == status)


def test_a_ten_second_outage_of_the_model(app, page):
    ask_for_refund(page)
    app.model.is_down = True
    approve(page)
    send(page, FOLLOW_UP)
    app.cluster.skip_time(10)
    await_status(app, page, "retrying")
    expect_page(page, APPROVED, queued=[FOLLOW_UP])

    app.model.is_down = False
    app.cluster.skip_time(60)
    expect_page(page, [*APPROVED, reply(1), *follow_up(2)])
    assert app.refunds() == 1


def test_a_name_error_that_is_repaired_a_minute_later(app, page):
    ask_for_refund(page)
    app.deploy(is_broken=True)
    approve(page)
    send(page, FOLLOW_UP)
    app.cluster.skip_time(60)
    assert app.refunds() == 0

    app.deploy(addition="# Repaired.\n")
    app.cluster.skip_time(60)
    expect_page(page, [*APPROVED, reply(1), *follow_up(2)])
    assert app.refunds() == 1


def test_one_refund_through_an_outage_a_broken_deploy_a_stop_and_a_reload(app, page):
    ask_for_refund(page)
    app.model.is_down = True
    approve(page)
    until(app.refunds)
    app.cluster.skip_time(3600)
    await_status(app, page, "paused")
    expect_page(page, APPROVED)
    page.reload()
    expect_page(page, APPROVED)

    # The next message wakes the turn, which now meets a broken deploy.
    app.deploy(is_broken=True)
    app.model.is_down = False
    send(page, FOLLOW_UP)
    app.cluster.skip_time(3600)
    await_status(app, page, "paused")
    expect_page(page, APPROVED, queued=[FOLLOW_UP])
    screenshot(page, "paused")

    app.model.gates["reply"].clear()
    app.deploy()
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
    approve(page)
    until(app.refunds)
    app.cluster.skip_time(3600)
    await_status(app, page, "paused")
    expect_page(page, APPROVED)
    expect(page.get_by_role("status")).to_have_text(SLOW)

    app.model.is_down = False
    send(page, FOLLOW_UP)
    expect_page(page, [*APPROVED, reply(1), *follow_up(2)])
    expect(page.locator("[role=status]")).to_be_empty()
    assert app.refunds() == 1


def test_new_messages_interrupt_a_question_and_an_answer(app, page):
    ask_for_refund(page)
    app.model.gates["reply"].clear()
    send(page, MESSAGE, "Interrupt")
    first = [*UNTIL_QUESTION, QUESTION + "Not decided.", "Stopped."]
    expect_page(page, [*first, *UNTIL_QUESTION, QUESTION + "ApproveDeny"])

    approve(page)
    second = [*APPROVED, ANSWERS["reply"][0]]
    expect_page(page, [*first, *second])
    send(page, FOLLOW_UP, "Interrupt")
    expect_page(page, [*first, *second, "Stopped.", *follow_up(3)])
    assert app.refunds() == 1
