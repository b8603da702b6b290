"""Drives docs/examples/chat in Chromium: its tickets, its stream and its retries."""

from collections.abc import Iterator
from contextlib import ExitStack
from http.client import HTTPResponse
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from customer import (
    APPROVED,
    ASKED,
    MESSAGE,
    approve,
    ask_for_refund,
    expect_page,
    follow_up,
    reply,
    send,
)
from example import DevExample, screenshot
from gated_model import FOLLOW_UP
from playwright.sync_api import Page, Route, expect
from python.tests.waiting import until

REFUNDED = [*APPROVED, reply(1)]
# The page's own number, and a node's limit for one session.
LAST_TURNS = 10
STREAMS_MAX = 32


@pytest.fixture
def app(tmp_path: Path) -> Iterator[DevExample]:
    with ExitStack() as stack:
        app = DevExample(tmp_path, stack)
        app.open_gates()
        yield app


def get_refund(page: Page) -> None:
    ask_for_refund(page)
    approve(page)
    expect_page(page, REFUNDED)
    expect(page.get_by_role("button", name="Stop", exact=True)).to_be_disabled()


def follow_ups(first: int, last: int) -> list[str]:
    return [line for number in range(first, last + 1) for line in follow_up(number)]


def test_a_queued_message_is_shown_at_once_in_every_tab(page: Page) -> None:
    ask_for_refund(page)
    other = page.context.new_page()
    other.goto(page.url)
    expect_page(other, ASKED)

    send(page, FOLLOW_UP)
    for tab in (page, other):
        expect_page(tab, ASKED, queued=[FOLLOW_UP])
    page.reload()
    expect_page(page, ASKED, queued=[FOLLOW_UP])
    screenshot(page, "queued")

    approve(other)
    for tab in (page, other):
        expect_page(tab, [*REFUNDED, *follow_up(2)])


@pytest.mark.parametrize("message", ["42", '"quoted"', "<b>größer</b> \u2028 🫖"])
def test_a_message_is_shown_as_typed(app: DevExample, page: Page, message: str) -> None:
    ask_for_refund(page)
    send(page, message)
    expect_page(page, ASKED, queued=[message])

    approve(page)
    expect(page.locator("main .user")).to_have_text([MESSAGE, message])


def test_a_long_chat_opens_at_its_last_turns(app: DevExample, page: Page) -> None:
    show_all = page.get_by_role("button", name="Show the whole chat")
    get_refund(page)
    expect(show_all).to_be_hidden()

    last = LAST_TURNS + 2
    for _ in range(2, last + 1):
        app.session(page).send(FOLLOW_UP)
    expect_page(page, [*REFUNDED, *follow_ups(2, last)])
    expect(page.get_by_role("button", name="Stop", exact=True)).to_be_disabled()

    page.reload()
    expect_page(page, follow_ups(3, last))
    send(page, FOLLOW_UP)
    expect_page(page, follow_ups(3, last + 1))
    screenshot(page, "last-turns")

    show_all.click()
    expect_page(page, [*REFUNDED, *follow_ups(2, last + 1)])
    expect(show_all).to_be_hidden()


def test_a_ticket_that_expires_is_replaced(app: DevExample, page: Page) -> None:
    app.restart_web(TICKET_TTL="2s")
    page.reload()
    ask_for_refund(page)

    # The customer does nothing, so only the open stream can tell the page of each expiry.
    for _ in range(2):
        with page.expect_response("**/ticket"):
            pass

    send(page, FOLLOW_UP)
    approve(page)
    expect_page(page, [*REFUNDED, *follow_up(2)])


def test_a_page_that_gets_no_new_ticket_says_why(app: DevExample, page: Page) -> None:
    app.restart_web(TICKET_TTL="2s")
    page.reload()
    ask_for_refund(page)

    page.route("**/ticket", lambda route: route.fulfill(status=401, body="Log in again."))
    expect(page.get_by_role("status")).to_have_text("This chat cannot be shown: Log in again.")


def test_the_chat_goes_on_without_the_web_server(app: DevExample, page: Page) -> None:
    get_refund(page)
    app.kill_web()
    send(page, FOLLOW_UP)
    expect_page(page, [*REFUNDED, *follow_up(2)])


@pytest.mark.parametrize("status", [None, 401, 429, 503])
def test_a_retried_message_is_sent_once(app: DevExample, page: Page, status: int | None) -> None:
    def lose_response(route: Route) -> None:
        response = route.fetch()
        assert response.ok
        if status:
            route.fulfill(response=response, status=status, json={"detail": "injected"})
        else:
            route.abort()

    page.route("**/turns", lose_response, times=1)
    ask_for_refund(page)
    assert len(app.session(page).info().turns) == 1


def test_a_page_waits_for_a_free_stream(app: DevExample, page: Page) -> None:
    ask_for_refund(page)
    session = app.session(page)
    address = page.url
    page.goto("about:blank")

    url = f"{app.cluster.url}/v1/sessions/chat/{session.name}/events"
    request = Request(url, headers={"Authorization": f"Bearer {session.ticket().token}"})
    with ExitStack() as streams:
        for _ in range(STREAMS_MAX):
            streams.enter_context(until(lambda: open_stream(request)))
        with page.expect_response(lambda response: "retry-after" in response.headers):
            page.goto(address)
        expect(page.get_by_role("status")).to_have_text("Reconnecting…")

    expect_page(page, ASKED)
    expect(page.locator("[role=status]")).to_be_empty()


def open_stream(request: Request) -> HTTPResponse | None:
    """Returns `None` while the node still counts the stream of a page that has closed."""
    try:
        return urlopen(request)
    except HTTPError as error:
        assert "retry-after" in error.headers
        return None


def test_a_page_starts_over_when_its_session_is_deleted(app: DevExample, page: Page) -> None:
    get_refund(page)
    app.session(page).delete()
    expect_page(page, [])

    ask_for_refund(page)
    expect_page(page, ASKED)
