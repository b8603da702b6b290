"""`run_code` from each kind of worker, with the real runners."""

import json
import subprocess
import sys
import time
import unittest
from collections import Counter
from pathlib import Path

from cluster import QUORATE, TIMEOUT, WORKERS, site
from with_cluster import until

# Each passes its clock and random numbers to a tool before the approval, and returns them after it.
RETURNS = {
    "python": """
import random, time, uuid
first = [time.time(), random.random(), str(uuid.uuid4())]
item = (await order(17, first))["item"]
cents, left = await asyncio.gather(price(item), stock(item))
second = [time.time(), random.random()]
receipt = await refund(17, cents, second)
await notify(receipt)
print("left:", left)
return [first, second, receipt]
""",
    "javascript": """
const first = [Date.now() / 1000, Math.random(), crypto.randomUUID()];
const { item } = await order(17, first);
const [cents, left] = await Promise.all([price(item), stock(item)]);
const second = [Date.now() / 1000, Math.random()];
const receipt = await refund(17, cents, second);
await notify(receipt);
console.log("left:", left);
return [first, second, receipt];
""",
}
ENDLESS = {"python": "while True: pass", "javascript": "for (;;);"}


class Workers:
    """A subclass has `start_worker`, and `crash_worker`, after which a worker runs again."""

    def setUp(self):
        self.client, self.shop = site().client, site().shop
        self.shop.calls.clear()
        self.start_worker()

    def submit(self, language, source):
        return self.client.submit("code", {"language": language, "source": source})

    def result(self, task):
        return self.client.result(task, timeout=TIMEOUT).json()

    def approval(self, task):
        def pending():
            waiting = self.client.request("GET", f"/v1/tasks/{task}").get("waiting") or {}
            events = [
                it.json() for it in self.client.events(task, follow=False) if it.kind == "data"
            ]
            return [event for event in events if event["signal"] in waiting.get("on", [])]

        [request] = until("a request for approval", pending)
        return request

    def test_errors_and_limits_are_results(self):
        unknown = {"python": "NameError", "javascript": "ReferenceError"}
        for language, endless in ENDLESS.items():
            expected = {
                endless: "LimitError: the code computed for longer than the limit of 5 s",
                "1;\nawait price('gone')": "ToolError on line 2: no such item",
                "await erase()": f"{unknown[language]} on line 1: ",
            }
            for source, error in expected.items():
                with self.subTest(language=language, source=source):
                    self.assertIn(error, self.result(self.submit(language, source))["error"])

    def test_only_true_approves(self):
        for language in RETURNS:
            task = self.submit(language, "await refund(17, 30)")
            self.client.signal(task, self.approval(task)["signal"], "yes")

            self.assertIn(
                "ToolError on line 1: the call was not approved", self.result(task)["error"]
            )
        self.assertEqual(self.shop.calls, [])

    def test_five_tools_survive_a_killed_worker_and_a_restart_of_the_cluster(self):
        began = time.time()
        seen = []
        for language, source in RETURNS.items():
            with self.subTest(language):
                self.shop.calls.clear()
                first, second = self.run_through_crashes(language, source)

                self.assertTrue(began - 1 < first[0] <= second[0] < time.time())
                seen += [first[1], second[1]]
        self.assertEqual(len(set(seen)), 4, "each run has its own seed")

    def run_through_crashes(self, language, source):
        held = self.shop.hold("stock")
        task = self.submit(language, source)

        # `price` ends while `stock` is running, so the two run in parallel.
        self.assertTrue(held.reached.wait(TIMEOUT))
        until("the result of `price`", lambda: self.has_recorded(task, "plan/1/price"))
        self.crash_worker()
        held.opened.set()

        request = self.approval(task)
        self.assertNotIn("refund", dict(self.shop.calls))
        site().restart_all()
        self.crash_worker()
        self.client.signal(task, request["signal"], True)

        result = self.result(task)
        self.assertEqual((result["error"], result["printed"]), (None, "left: 0\n"))

        # Only the interrupted call has run again.
        counts = Counter(tool for tool, _arguments in self.shop.calls)
        self.assertEqual(counts, {"order": 1, "price": 1, "stock": 2, "refund": 1, "notify": 1})

        first, second, receipt = result["value"]
        arguments = dict(self.shop.calls)
        self.assertEqual(arguments["order"], [17, first])
        self.assertEqual(arguments["refund"], [17, 30, second])
        self.assertEqual((request["tool"], request["args"]), ("refund", arguments["refund"]))
        self.assertEqual(arguments["notify"], [receipt])
        return first, second

    def has_recorded(self, task, name):
        journal = json.loads(site().quorate("task", "journal", task, "--output=json").stdout)
        return any(it["name"] == name and it.get("settled") for it in journal["entries"])


class External(Workers):
    def start_worker(self):
        env = site().env | {"QUORATE_NAMESPACE": "default"}
        self.worker = self.enterContext(subprocess.Popen(self.COMMAND, cwd=WORKERS, env=env))
        self.addCleanup(self.worker.kill)

    def crash_worker(self):
        self.worker.kill()
        self.worker.wait()
        self.start_worker()


class Hosted(Workers):
    def start_worker(self):
        host = site().shop.host
        flags = ["--name=worker", f"--http={host}", f"--env=TOOLS_HOST={host}"]
        site().quorate("agent", "deploy", WORKERS / self.FILE, *flags)
        self.addCleanup(site().quorate, "agent", "undeploy", "worker")

    def crash_worker(self):
        """A hosted worker dies with its node."""
        site().restart_all()


class ExternalPython(External, unittest.TestCase):
    COMMAND = (sys.executable, "worker.py")


class ExternalTypeScript(External, unittest.TestCase):
    COMMAND = ("node", "worker.mjs")


class ExternalRust(External, unittest.TestCase):
    COMMAND = (Path(QUORATE).parent / "examples/code_worker",)


class HostedPython(Hosted, unittest.TestCase):
    FILE = "worker.py"


class HostedTypeScript(Hosted, unittest.TestCase):
    FILE = "worker.mjs"
