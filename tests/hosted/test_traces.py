"""Each run's trace has its own steps and requests, although the runs share an instance."""

import shutil
import threading
import unittest
import uuid
from contextlib import ExitStack

from collector import Collector
from gates import Gates
from hosting import TIMEOUT, WORKERS
from quorate import use_traceparent
from servers import Servers

RUNS = 4
CALLER = "b7ad6b7169203331"
SECRET = "correct-horse-battery"
OWN_HEADER = "00-11111111111111111111111111111111-2222222222222222-01"

UNTIL_SIGNAL = """\
POST /v1/tasks
 task submit
  task attempt
   agent run
    step flaky
    step flaky
    step left
     GET
     GET
    step plain
     GET
    step right
     GET
  task wait""".splitlines()

AFTER_SIGNAL = ["  task attempt", "   agent run", "    GET", "    GET"]


def outline(spans, parent=CALLER):
    """The names below a span, indented by their depth. Siblings are sorted."""
    children = [span for span in spans if span.parent == parent]
    trees = [[it.name, *(f" {line}" for line in outline(spans, it.id))] for it in children]
    return [line for tree in sorted(trees) for line in tree]


class Traces:
    """The tests for both languages."""

    @classmethod
    def setUpClass(cls):
        stack = cls.enterClassContext(ExitStack())
        cls.gates = stack.enter_context(Gates())
        cls.collector = stack.enter_context(Collector())
        for server in (cls.gates, cls.collector):
            threading.Thread(target=server.serve_forever, daemon=True).start()
            stack.callback(server.shutdown)

        env = {"OTEL_EXPORTER_OTLP_ENDPOINT": cls.collector.url, "OTEL_BSP_SCHEDULE_DELAY": "50"}
        servers = Servers(stack, cls.gates.host, env)
        cls.client = stack.enter_context(servers.client())

        folder = servers.home / "project"
        folder.mkdir()
        (folder / "requirements.txt").write_text("httpx==0.29.0\n")
        entry = shutil.copy(WORKERS / cls.file, folder)

        flags = ["--http", cls.gates.host, "--env", f"GATES_URL=http://{cls.gates.host}"]
        servers.quorate("secret", "set", "KEY", SECRET)
        servers.quorate("agent", "deploy", entry, "--secret", "KEY", *flags)

    def start(self, send, capability, open_gates, flags="01"):
        """Starts work in a new trace, whose id is also its input. Returns that id and the answer."""
        trace = uuid.uuid4().hex
        for word in open_gates:
            self.gates.open(f"{trace}-{word}")

        with use_traceparent(f"00-{trace}-{CALLER}-{flags}"):
            return trace, send(capability, trace)

    def header_of(self, trace, word):
        [headers] = self.gates.headers(f"{trace}-{word}")
        self.assertNotIn("quorate-origin", headers)
        return ",".join(headers.get_all("traceparent", []))

    def assert_sent_in(self, parent_name, spans, trace, word):
        by_header = {f"00-{trace}-{span.id}-01": span for span in spans}
        request = by_header[self.header_of(trace, word)]
        [parent] = [span for span in spans if span.id == request.parent]
        self.assertEqual((request.name, parent.name), ("GET", parent_name), word)

    def test_concurrent_runs_in_one_instance_keep_their_traces_apart(self):
        words = ["resumed", "right", "plain", "outside", "own"]
        tasks, instances = {}, set()
        for _ in range(RUNS):
            trace, tasks[trace] = self.start(self.client.submit, "flow", words)
            instances.add(self.gates.await_visitor(f"{trace}-held"))
        self.assertEqual(len(instances), 1)

        for trace in tasks:
            self.gates.open(f"{trace}-held")
        for trace, task in tasks.items():
            spans = self.collector.await_spans(trace, len(UNTIL_SIGNAL))
            self.assertEqual(outline(spans), UNTIL_SIGNAL)
            self.client.signal(task, "go")

        for trace, task in tasks.items():
            self.client.result(task, timeout=TIMEOUT)
            self.check_finished_run(trace)

    def check_finished_run(self, trace):
        tree = [*UNTIL_SIGNAL[:2], *AFTER_SIGNAL, *UNTIL_SIGNAL[2:]]
        spans = self.collector.await_spans(trace, len(tree))
        self.assertEqual((outline(spans), len(spans)), (tree, len(tree)))

        [failed] = [span for span in spans if span.error]
        self.assertEqual(failed.name, "step flaky")
        self.assertRegex(failed.error, r"Error: \[redacted\] is down$")

        self.assert_sent_in("step left", spans, trace, "held")
        self.assert_sent_in("step left", spans, trace, "resumed")
        self.assert_sent_in("step right", spans, trace, "right")
        self.assert_sent_in("step plain", spans, trace, "plain")
        self.assert_sent_in("agent run", spans, trace, "outside")
        self.assertEqual(self.header_of(trace, "own"), OWN_HEADER)

    def test_a_call_has_its_requests(self):
        trace, _reply = self.start(self.client.call, "visit", ["call"])

        spans = self.collector.await_spans(trace, 4)
        tree = ["POST /v1/call/{capability}", " call", "  agent run", "   GET"]
        self.assertEqual(outline(spans), tree)
        self.assert_sent_in("agent run", spans, trace, "call")

    def test_a_request_of_an_unsampled_call_says_so(self):
        trace, _reply = self.start(self.client.call, "visit", ["call"], flags="00")

        self.assertEqual(self.header_of(trace, "call"), f"00-{trace}-{trace[:16]}-00")

    def test_a_request_that_outlasts_its_job_joins_no_other_trace(self):
        trace, _reply = self.start(self.client.call, "leave", ["stray"])
        self.start(self.client.call, "release", [])

        self.assertEqual(self.header_of(trace, "stray"), "")


class Python(Traces, unittest.TestCase):
    file = "traced.py"


class TypeScript(Traces, unittest.TestCase):
    file = "traced.ts"
