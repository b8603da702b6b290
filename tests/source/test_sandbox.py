"""Deploys the README's worker and workers/blocking.py to a real node."""

import os
import re
import tempfile
from pathlib import Path

from deployed import HERE, TIMEOUT, NodeTest


class Sandbox(NodeTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.deploy(HERE / "workers/blocking.py")

    def test_the_tour_runs_unchanged(self):
        readme = (HERE.parents[1] / "README.md").read_text()
        file = Path(self.enterContext(tempfile.TemporaryDirectory()), "worker.py")
        file.write_text(re.search(r"(?s)as `worker.py`:\s+```python\n(.*?)```", readme)[1])
        self.deploy(file)

        self.assertEqual(self.result("shout", "hello").text, "HELLO")
        id = self.client.submit("announce", "again")
        self.client.signal(id, "approval", "Ada")
        self.assertEqual(self.client.result(id, timeout=TIMEOUT).text, "AGAIN, approved by Ada")

    def test_large_inputs_and_results(self):
        data = os.urandom(3 << 20)
        self.assertTrue(self.result("echo", data).data == data)

    def test_steps_on_threads_do_not_pile_up(self):
        self.assertEqual(self.result("many_steps").json(), list(range(200)))
        self.assertEqual(self.result("pooled_steps").json(), list(range(20)))

    def test_a_plain_handler_runs_an_async_step(self):
        self.assertEqual(self.result("async_step").json(), 42)

    def test_a_timeout_ends_a_plain_step(self):
        self.assertEqual(self.result("timeouts").json(), [3, "TimedOutError"])
        self.assertEqual(self.result("timeouts_async").json(), 3)

    def test_async_steps_overlap(self):
        self.assertEqual(self.result("race").text, "fast")

    def test_a_thread_runs_when_it_is_awaited(self):
        self.assertEqual(self.result("producer").json(), [0, 1, 2])

    def test_a_deadlock_fails_only_its_attempt(self):
        self.assertRegex(self.failure("deadlock"), "Deadlock: no thread that can run")
        self.assertEqual(self.result("echo", "alive").text, "alive")

    def test_a_traceback_has_the_users_line(self):
        pattern = r'(?s)ZeroDivisionError.*"/app/blocking.py", line \d+, in broken\s+return 1 / len'
        self.assertRegex(self.failure("broken"), pattern)

    def test_handlers_use_clients(self):
        self.assertEqual(self.result("clients").json(), ["task", "0,1,2,3,4,", "async"])
        self.assertEqual(self.result("blocking_client").text, "blocked")

    def test_a_stop_aborts_a_plain_step(self):
        session = self.client.session("chat", "ada")
        turn = session.send({"text": "hello"})
        next(event for event in session.events() if event.kind == "data")
        session.stop()

        self.client.wait(turn, timeout=TIMEOUT)
        self.assertEqual(session.state("said"), ["hello"])

    def test_each_instance_has_its_own_seed_and_keeps_its_program_running(self):
        facts = self.result("facts").json()
        self.assertTrue(facts["is_open"])
        self.assertNotEqual(*facts["drawn"])
