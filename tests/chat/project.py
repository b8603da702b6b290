"""The programs of one page of the manual, with a cluster and a shop's model."""

import json
import os
import re
import socket
import subprocess
import sys
import threading

from example import cluster_for
from gated_model import GatedModel, tokens
from pages import Page
from python.tests.waiting import WAIT, until

REFUND, STORY = "Please refund order 17.", "Tell me a story."
FORBIDDEN = "A message that the provider refuses."
PAID = "Order 17 is refunded."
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

    def refuses(self, messages):
        return any(message["content"] == FORBIDDEN for message in messages)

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
        self.language, self.folder, self._stack = language, folder, stack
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

    def finish(self, state="completed"):
        assert self.client.wait(self.turn, timeout=WAIT).state == state

    def stop(self):
        assert self.chat.stop(turn=self.turn) == self.turn

    def remembered(self):
        """Returns the history that the next turn sends. The model refuses one with an open call."""
        self.send("Hello.")
        self.finish()
        return json.dumps(self.model.messages)
