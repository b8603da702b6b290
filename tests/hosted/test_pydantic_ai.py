"""The manual's Pydantic AI chat, hosted on three servers."""

import shutil
import sys
import threading
import unittest
from contextlib import ExitStack
from pathlib import Path

from with_cluster import until

from hosting import TIMEOUT
from servers import Servers

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "tests/chat"))

from gated_model import ANSWERS, CONFIRMATION, FOLLOW_UP, GatedModel

EXAMPLE = ROOT / "docs/examples/chat"
# The result of the example's tool.
REFUNDED = "The order is refunded."


class SupportChat(unittest.TestCase):
    def setUp(self):
        stack = self.enterContext(ExitStack())
        self.model = stack.enter_context(GatedModel())
        threading.Thread(target=self.model.serve_forever, daemon=True).start()
        stack.callback(self.model.shutdown)
        for gate in self.model.gates.values():
            stack.callback(gate.set)

        self.host = f"127.0.0.1:{self.model.server_port}"
        self.servers = Servers(stack, self.host)
        self.client = stack.enter_context(self.servers.client())
        self.folder = shutil.copytree(EXAMPLE, self.servers.home / "chat")
        self.payments = set()

    def deploy(self):
        flags = ["--every-node", "--http", self.host, "--secret", "OPENAI_API_KEY"]
        flags += ["--env", f"OPENAI_BASE_URL={self.model.url}", "--env", "MODEL=mock"]
        self.servers.quorate("agent", "deploy", self.folder / "support.py", *flags)

    def redeploy(self, tool_result):
        source = (EXAMPLE / "support.py").read_text()
        self.assertIn(REFUNDED, source)
        (self.folder / "support.py").write_text(source.replace(REFUNDED, tool_result))
        self.deploy()

    def kept_runs(self):
        deployment = self.client.request("GET", "/v1/deployments/support")
        return [kept["runs"] for kept in deployment.get("kept_versions", [])]

    def count_payments(self):
        """Call this before each restart, which loses the log. A line's time makes it unique."""
        lines = self.servers.quorate("agent", "logs", "support").splitlines()
        self.payments.update(it for it in lines if "refunding order 17" in it)
        return len(self.payments)

    def shown(self, turn, type):
        """The turn's events of one type that have not been withdrawn."""
        events = list(self.client.events(turn, follow=False))
        kept = [it for it in events if not any(later.drops(it.offset) for later in events)]
        return [it.json() for it in kept if it.kind == "data" and it.json()["type"] == type]

    def text(self, turn):
        return "".join(event["text"] for event in self.shown(turn, "text"))

    def finish(self, turn):
        ended = self.client.wait(turn, timeout=TIMEOUT)
        self.assertEqual(ended.state, "completed", ended.error)

    def test_pays_once_through_deploys_restarts_and_a_restore(self):
        expert_start, expert_end = ANSWERS["expert"]
        reply_start, reply_end = ANSWERS["reply"]
        self.servers.quorate("secret", "set", "OPENAI_API_KEY", "sk-mock-key")
        self.deploy()

        # The model holds back the rest of its answer, so these tokens were streamed.
        chat = self.client.session("chat", "customer")
        turn = chat.send("Order 17 arrived broken.")
        until("the first tokens", lambda: self.text(turn) == expert_start)
        self.model.gates["expert"].set()
        [approval] = until("the question", lambda: self.shown(turn, "approval"))
        until("the suspension", lambda: self.client.task(turn).waiting)

        self.redeploy("The second version has paid.")
        self.redeploy("The third version has paid.")
        until("one kept version", lambda: self.kept_runs() == [1])
        self.assertEqual(self.count_payments(), 0)

        self.servers.restart_all()
        self.assertEqual(self.shown(turn, "approval"), [approval])
        self.assertEqual(self.count_payments(), 0)

        self.servers.restore_from_backup()
        chat.signal(approval["signal"], True, turn=turn)
        until_reply = expert_start + expert_end + reply_start
        until("the reply's first tokens", lambda: self.text(turn) == until_reply)
        self.assertEqual(self.count_payments(), 1)

        # This restart comes after the payment, and repeats only the request that it interrupts.
        self.servers.restart_all()
        self.model.gates["reply"].set()
        self.finish(turn)
        self.assertEqual(self.text(turn), until_reply + reply_end.format(number=1))
        self.assertEqual(self.shown(turn, "approval"), [approval])
        self.assertEqual(self.model.requests, {"research": 1, "expert": 1, "refund": 1, "reply": 2})

        # The model confirms only if the history has the first version's result.
        follow_up = chat.send(FOLLOW_UP)
        self.finish(follow_up)
        self.assertEqual(self.text(follow_up), CONFIRMATION.format(number=2))
        self.assertEqual(self.count_payments(), 1)
        until("the end of the kept version", lambda: not self.kept_runs())
