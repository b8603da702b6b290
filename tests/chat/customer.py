"""What a customer does on the example's page, and the lines that the page then shows."""

from collections.abc import Sequence

from gated_model import ANSWERS, CONFIRMATION, FOLLOW_UP
from playwright.sync_api import Page, expect

MESSAGE = "Order 17 arrived broken."
QUESTION = 'Allow refund {"order":17}? '
UNTIL_QUESTION = [
    MESSAGE,
    'look_up {"order":17}',
    'ask_expert {"question":"Broken?"}',
    "".join(ANSWERS["expert"]),
    'refund {"order":17}',
]
ASKED = [*UNTIL_QUESTION, QUESTION + "ApproveDeny"]
APPROVED = [*UNTIL_QUESTION, QUESTION + "Approved."]


def reply(number: int) -> str:
    return "".join(ANSWERS["reply"]).format(number=number)


def follow_up(number: int) -> list[str]:
    return [FOLLOW_UP, CONFIRMATION.format(number=number)]


def send(page: Page, message: str, button: str = "Send") -> None:
    page.get_by_label("Message").fill(message)
    page.get_by_role("button", name=button).click()
    expect(page.get_by_label("Message")).to_be_empty()


def ask_for_refund(page: Page) -> None:
    send(page, MESSAGE)
    expect(page.locator("main p").last).to_have_text(ASKED[-1])


def approve(page: Page) -> None:
    """Returns once the cluster has the approval."""
    with page.expect_response(lambda response: response.url.endswith("/signal") and response.ok):
        page.get_by_role("button", name="Approve").click()


def expect_page(page: Page, lines: Sequence[str], *, queued: Sequence[str] = ()) -> None:
    expect(page.locator("main p")).to_have_text(list(lines))
    expect(page.locator("section p")).to_have_text(list(queued))
