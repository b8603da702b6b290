"""Attempts share an instance, and what happens to one of them must not harm its neighbours."""

import shutil
import threading
import unittest
import uuid
from contextlib import ExitStack

from with_cluster import until

from gates import Gates
from hosting import TIMEOUT, WORKERS
from servers import Servers

NEIGHBOURS = 4


class Deployment:
    """The worker in a namespace of its own, so that it starts with a single instance."""

    def __init__(self, test):
        self._servers = test.servers
        self._gates = test.gates
        self._namespace = f"test-{uuid.uuid4().hex[:8]}"
        self.client = test.enterContext(self._servers.client(self._namespace))

        flags = ["--http", self._gates.host, "--env", f"GATES_URL=http://{self._gates.host}"]
        self._agent("deploy", test.entry, *flags)
        test.addCleanup(self._agent, "undeploy", "neighbours", "--no-wait")

    def _agent(self, *arguments):
        return self._servers.quorate("agent", *arguments, namespace=self._namespace)

    def log(self):
        return self._agent("logs", "neighbours")

    def start(self, capability, *, is_held=False, **options):
        """Submits a task that may fail only once, and returns when it has reached its gate."""
        gate = uuid.uuid4().hex
        if not is_held:
            self._gates.open(gate)

        id = self.client.submit(capability, gate, attempts=1, **options)
        return Run(self.client, self._gates, id, gate)


class Run:
    def __init__(self, client, gates, id, gate):
        self.id = id
        self.gate = gate
        self.instance = gates.await_visitor(gate)
        self._client = client
        self._gates = gates

    def visitors(self):
        return self._gates.visitors(self.gate)

    def end(self):
        return self._client.wait(self.id, timeout=TIMEOUT)

    def result(self):
        self._gates.open(self.gate)
        return self._client.result(self.id, timeout=TIMEOUT)


class SharedInstances:
    """The tests for both languages."""

    @classmethod
    def setUpClass(cls):
        stack = cls.enterClassContext(ExitStack())
        cls.gates = stack.enter_context(Gates())
        threading.Thread(target=cls.gates.serve_forever, daemon=True).start()
        stack.callback(cls.gates.shutdown)

        cls.servers = Servers(stack, cls.gates.host)
        folder = cls.servers.home / "project"
        folder.mkdir()
        (folder / "requirements.txt").write_text("httpx==0.29.0\n")
        cls.entry = shutil.copy(WORKERS / cls.file, folder)

    def setUp(self):
        self.worker = Deployment(self)
        self.client = self.worker.client

    def start_neighbours(self):
        """Leaves attempts in the middle of a step, all in one instance."""
        self.neighbours = [self.worker.start("hold", is_held=True) for _ in range(NEIGHBOURS)]
        self.instance = self.neighbours[0].instance
        self.assertEqual({it.instance for it in self.neighbours}, {self.instance})

    def start_beside(self, capability, **options):
        run = self.worker.start(capability, **options)
        self.assertEqual(run.instance, self.instance)
        return run

    def assert_no_step_repeats(self):
        for neighbour in self.neighbours:
            neighbour.result()
            self.assertEqual(neighbour.visitors(), [self.instance])

    def test_attempts_share_their_globals(self):
        self.start_neighbours()
        started = self.client.run("started", "", timeout=TIMEOUT).json()

        self.assertEqual(started, [it.gate for it in self.neighbours])
        self.assert_no_step_repeats()

    def test_a_cancel_repeats_no_step_of_a_neighbour(self):
        self.start_neighbours()
        for capability, grace in [("interruptible", None), ("hold", 0)]:
            run = self.start_beside(capability, is_held=True)
            self.client.cancel(run.id, grace=grace)
            self.assertEqual(run.end().state, "cancelled")

        self.assert_no_step_repeats()

    def test_a_timeout_repeats_no_step_of_a_neighbour(self):
        self.start_neighbours()
        step = self.start_beside("impatient", is_held=True)
        step.end()
        self.assertEqual(step.result().text, "timed out")

        attempt = self.start_beside("hold", is_held=True, run_timeout=2)
        self.assertEqual(attempt.end().state, "dead-letter")
        self.assert_no_step_repeats()

    def test_a_suspension_repeats_no_step_of_a_neighbour(self):
        self.start_neighbours()
        run = self.start_beside("suspend")
        until("the suspension", lambda: self.client.task(run.id).waiting)
        self.client.signal(run.id, "resume")

        self.assertEqual(run.end().state, "completed")
        self.assertEqual(run.visitors(), [self.instance])
        self.assert_no_step_repeats()

    def test_an_instance_that_must_go_lets_running_steps_finish(self):
        self.start_neighbours()
        self.client.cancel(self.start_beside("stubborn").id)

        until("another instance", lambda: self.worker.start("hold").result().text != self.instance)
        self.assert_no_step_repeats()

    def check_fails_alone(self, capability, **options):
        other_deployment = Deployment(self)
        bystander = other_deployment.start("hold", is_held=True)
        self.start_neighbours()

        culprit = self.start_beside(capability, **options)
        self.assertEqual(culprit.end().state, "dead-letter")

        # A neighbour may repeat its step. If it were charged for that, it would be a dead letter.
        for neighbour in self.neighbours:
            self.assertIn(neighbour.result().text, neighbour.visitors())
        self.assertEqual(self.worker.start("hold").end().state, "completed")

        self.assertEqual(bystander.result().text, bystander.instance)
        self.assertEqual(bystander.visitors(), [bystander.instance])
        self.assertEqual(other_deployment.start("hold").instance, bystander.instance)

    def test_an_endless_loop_fails_only_its_attempt(self):
        self.check_fails_alone("loop", run_timeout=10)

    def test_exhausted_memory_fails_only_its_attempt(self):
        self.check_fails_alone("exhaust")

    def test_a_trap_fails_only_its_attempt(self):
        self.check_fails_alone("trap")

        # The instance was really lost, and each neighbour was then retried once in another.
        retries = [it.visitors()[1:] for it in self.neighbours]
        self.assertEqual([len(it) for it in retries], [1] * NEIGHBOURS)
        self.assertNotIn([self.instance], retries)

    def assert_gets_no_attempts(self, blocker):
        for _ in range(NEIGHBOURS):
            self.assertNotEqual(self.worker.start("hold").result().text, blocker.instance)

        self.assertFalse(self.client.task(blocker.id).finished)
        self.assertEqual(blocker.visitors(), [blocker.instance])

    def test_an_instance_that_computes_gets_no_attempts(self):
        blocker = self.worker.start("loop")
        self.addCleanup(self.client.cancel, blocker.id)
        until("the loop", lambda: "looping" in self.worker.log())

        self.assert_gets_no_attempts(blocker)


class Python(SharedInstances, unittest.TestCase):
    file = "neighbours.py"

    def test_an_instance_in_a_plain_step_gets_no_attempts(self):
        blocker = self.worker.start("block", is_held=True)

        self.assert_gets_no_attempts(blocker)
        blocker.result()


class TypeScript(SharedInstances, unittest.TestCase):
    file = "neighbours.ts"
