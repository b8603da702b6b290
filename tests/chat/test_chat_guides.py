"""Runs the programs of docs/start/chat.md with the real packages."""

import socket
import sys
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect
from project import BEGINNING, ENDING, PAID, REFUND, STORY, Project
from python.tests.waiting import WAIT, until

NOT_RUN = "The tool was not run."


@pytest.fixture(params=["python", "ts"])
def app(request, tmp_path):
    with ExitStack() as stack:
        yield Project("start/chat", request.param, tmp_path, stack)


def test_a_worker_killed_during_an_approval_repeats_nothing(app):
    worker = app.start("worker")
    signal = app.ask_for_refund()
    worker.kill()
    worker.wait()
    assert app.printed("refunding") == 0

    app.chat.signal(signal, "yes", turn=app.turn)
    app.start("worker")
    app.finish()
    assert app.text() == PAID
    assert len(app.events("approval")) == 1
    assert app.model.requests == {"call": 1, "report": 1}
    assert app.printed("refunding") == 1
    assert app.remembered().count(PAID) == 2

    app.chat.signal(app.ask_for_refund(), "no", turn=app.turn)
    app.finish()
    assert "not approved" in app.text()
    assert app.printed("refunding") == 1


def test_a_worker_killed_during_a_reply_leaves_one_reply(app):
    worker = app.start("worker")
    app.send(STORY)
    until(lambda: app.text() == BEGINNING)
    worker.kill()
    worker.wait()

    app.model.gates["reply"].set()
    app.start("worker")
    app.finish()
    assert app.text() == BEGINNING + ENDING
    assert app.model.requests == {"story": 2}


def test_stop_during_a_reply_keeps_its_words(app):
    app.start("worker")
    app.send(STORY)
    until(lambda: app.text() == BEGINNING)
    app.stop()
    app.finish()

    assert app.events("stopped")
    history = app.remembered()
    assert history.count(STORY) == history.count(BEGINNING) == 1
    assert app.model.requests == {"story": 1}


def test_stop_during_a_tool_keeps_its_result(app):
    app.trouble_refunds("hold")
    app.start("worker")
    app.chat.signal(app.ask_for_refund(), "yes", turn=app.turn)
    until(lambda: app.printed("refunding"))
    app.stop()
    (app.folder / "hold").unlink()
    app.finish()

    assert app.events("stopped")
    assert app.model.requests == {"call": 1}
    assert app.remembered().count(PAID) == 1
    assert app.printed("refunding") == 1


def test_stop_during_an_approval_runs_nothing(app):
    app.start("worker")
    app.ask_for_refund()
    app.stop()
    app.finish()

    assert app.model.requests == {"call": 1}, "the model was asked after the Stop"
    assert app.events("stopped")
    assert app.remembered().count(NOT_RUN) == 1
    assert app.printed("refunding") == 0


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def test_the_page_approves_after_a_reload_and_stops(app, browser):
    app.edit("web", "http://127.0.0.1:7400", app.cluster.url)
    if app.language == "python":
        app.spawn(sys.executable, "-m", "uvicorn", "web:app", "--port", str(app.port))
    else:
        app.edit("web", "8000", str(app.port))
        app.start("web")
    app.start("worker")
    until(lambda: is_listening(app.port))

    with browser.new_page() as page:
        page.set_default_timeout(WAIT * 1000)
        page.goto(app.url)
        log = page.locator("pre")

        page.get_by_label("Message").fill(REFUND)
        page.get_by_role("button", name="Send").click()
        expect(log).to_contain_text("Refund order 17?")
        page.reload()
        page.get_by_role("button", name="Approve").click()
        expect(log).to_have_text(f"{REFUND} Refund order 17? Approved. {PAID}")

        page.get_by_label("Message").fill(STORY)
        page.get_by_role("button", name="Send").click()
        expect(log).to_contain_text(BEGINNING)
        page.get_by_role("button", name="Stop").click()
        expect(log).to_contain_text(f"{BEGINNING} Stopped.")
        expect(page.get_by_role("button", name="Stop")).to_be_disabled()
    assert app.printed("refunding") == 1
