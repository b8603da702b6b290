"""Runs the programs of docs/start/chat.md and docs/guides/ai-sdks.md with the real packages."""

import json
import os
import re
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack
from pathlib import Path

import pytest
from example import cluster_for
from gated_model import GatedModel, tokens
from pages import Page
from playwright.sync_api import expect
from python.tests.waiting import WAIT, until

TUTORIAL, SDKS = "start/chat", "guides/ai-sdks"
REFUND, STORY = "Please refund order 17.", "Tell me a story."
PAID, NOT_RUN = "Order 17 is refunded.", "The tool was not run."
BEGINNING, ENDING = "Once upon a time", " they lived happily."

# This code follows the refund's effect. It waits while `hold` exists, and fails once for `fail`.
TROUBLE = {
    "python": """
    import os, time
    while os.path.exists("hold"): time.sleep(0.02)
    if os.path.exists("fail"): os.remove("fail"); raise ConnectionError("the bank is down")""",
    "ts": """
    const fs = await import("node:fs");
    while (fs.existsSync("hold")) await new Promise((resolve) => setTimeout(resolve, 20));
    if (fs.existsSync("fail")) { fs.rmSync("fail"); throw new Error("the bank is down"); }""",
}


class ShopModel(GatedModel):
    """Calls all tools at once for a refund, repeats their last result, and halts in a story."""

    def choices(self, request):
        self.messages = request["messages"]
        last = self.messages[-1]

        if last["role"] == "tool":
            self.requests["report"] += 1
            yield from tokens(last["content"])
        elif last["content"] == REFUND:
            self.requests["call"] += 1
            for index, tool in enumerate(request["tools"]):
                function = {"name": tool["function"]["name"], "arguments": '{"order"'}
                first = {"id": f"call_{len(self.messages)}_{index}", "type": "function"}
                for piece in [first | {"function": function}, {"function": {"arguments": ": 17}"}}]:
                    yield {"delta": {"tool_calls": [piece | {"index": index}]}}
            yield {"delta": {}, "finish_reason": "tool_calls"}
            return
        elif last["content"] == STORY:
            self.requests["story"] += 1
            yield from tokens(BEGINNING)
            self.gates["reply"].wait()
            yield from tokens(ENDING)
        else:
            yield from tokens("Hello.")
        yield {"delta": {}, "finish_reason": "stop"}


class Project:
    """The files of one page in one language. A later block replaces an earlier one of its name."""

    def __init__(self, page, language, folder, stack):
        self.page, self.language, self.folder, self._stack = page, language, folder, stack
        self.suffix = {"python": ".py", "ts": ".ts"}[language]
        for block in Page.read(page).blocks:
            if block.title and block.language in (language, "html"):
                (folder / block.title).write_text(block.code)
        (folder / "node_modules").symlink_to(os.environ["NODE_MODULES"])
        (folder / "package.json").write_text('{"type": "module"}')

        self.model = stack.enter_context(ShopModel())
        threading.Thread(target=self.model.serve_forever).start()
        stack.callback(self.model.shutdown)
        stack.callback(self.model.gates["reply"].set)

        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        self.url = f"http://127.0.0.1:{self.port}"
        self.cluster = stack.enter_context(cluster_for(self.url, folder))
        self.client = self.cluster.client()
        self.chat = self.client.session("chat", "customer-42")
        self._env = os.environ | {
            "QUORATE_URL": self.cluster.url,
            "QUORATE_TOKEN": self.cluster.token,
            "OPENAI_BASE_URL": self.model.url,
            "OPENAI_API_KEY": "none",
            "OPENAI_AGENTS_DISABLE_TRACING": "1",
            "MODEL": "mock",
        }

    def edit(self, name, pattern, replacement):
        file = self.folder / (name + self.suffix)
        code, count = re.subn(pattern, replacement, file.read_text())
        assert count == 1
        file.write_text(code)

    def trouble_refunds(self, how):
        self.edit("shop", "payment provider", lambda found: found[0] + TROUBLE[self.language])
        (self.folder / how).touch()

    def start(self, name):
        if self.language == "python":
            return self.spawn(sys.executable, f"{name}.py")
        return self.spawn("node", "--import", "tsx", f"{name}.ts")

    def spawn(self, *command):
        with (self.folder / "output").open("a") as output:
            process = subprocess.Popen(command, cwd=self.folder, env=self._env, stdout=output)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def printed(self, text):
        return (self.folder / "output").read_text().count(text)

    def send(self, message):
        self.turn = self.chat.send(message)

    def events(self, type):
        shown = {}
        for event in self.client.events(self.turn, follow=False):
            if event.kind == "data":
                shown[event.offset] = event.json()
            elif event.kind == "drop":
                shown = {offset: it for offset, it in shown.items() if not event.drops(offset)}
        return [event for event in shown.values() if event["type"] == type]

    def text(self):
        return "".join(event["text"] for event in self.events("text"))

    def ask_for_refund(self):
        """Returns the approval's signal, once the turn is suspended."""
        self.send(REFUND)
        until(lambda: self.client.task(self.turn).waiting)
        [approval] = self.events("approval")
        return approval["signal"]

    def finish(self):
        assert self.client.wait(self.turn, timeout=WAIT).state == "completed"

    def stop(self):
        assert self.chat.stop(turn=self.turn) == self.turn

    def remembered(self):
        """Returns the history that the next turn sends. The model refuses one with an open call."""
        self.send("Hello.")
        self.finish()
        return json.dumps(self.model.messages)


@pytest.fixture(params=["python", "ts"])
def language(request):
    return request.param


@pytest.fixture(params=[TUTORIAL, SDKS], ids=["tutorial", "sdks"])
def app(request, language, tmp_path: Path):
    with ExitStack() as stack:
        yield Project(request.param, language, tmp_path, stack)


def only(page):
    return pytest.mark.parametrize("app", [page], indirect=True, ids=[Path(page).name])


@only(SDKS)
def test_the_clients_approve_and_stop(app):
    app.start("worker")
    for name, text in [("approve", PAID), ("stop", "Once")]:
        assert app.start(name).wait(WAIT) == 0
        assert app.printed(text) == 1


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
    assert app.printed("looking up") == (app.page == SDKS)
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


def stop_during_an_approval(app):
    app.start("worker")
    app.ask_for_refund()
    app.stop()
    app.finish()

    assert app.model.requests == {"call": 1}, "the model was asked after the Stop"
    assert app.events("stopped")
    assert app.remembered().count(NOT_RUN) == 1
    assert app.printed("refunding") == 0


def test_stop_during_an_approval_runs_nothing(app):
    stop_during_an_approval(app)


@only(SDKS)
def test_the_library_swallows_a_stop_without_the_guard(app):
    # The exception reaches the library, as it does from a tool that catches nothing.
    app.edit("turn", r"\S.* the guard", {"python": "raise", "ts": "throw error;"}[app.language])
    with pytest.raises(AssertionError, match="the model was asked after the Stop"):
        stop_during_an_approval(app)


@only(SDKS)
def test_failures_are_retried_and_never_reach_the_model(app):
    app.trouble_refunds("fail")
    app.model.is_down = True
    app.start("worker")
    app.send(REFUND)
    until(lambda: app.client.task(app.turn).attempts > 1)
    app.model.is_down = False

    until(lambda: app.client.task(app.turn).waiting and app.events("approval"))
    app.chat.signal(app.events("approval")[0]["signal"], "yes", turn=app.turn)
    app.finish()
    assert app.text() == PAID
    assert app.model.requests == {"call": 1, "report": 1}
    assert (app.printed("looking up"), app.printed("refunding")) == (1, 2)


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@only(TUTORIAL)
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
