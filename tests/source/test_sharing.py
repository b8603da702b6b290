"""Deploys workers/sharing.py, whose jobs share an instance."""

import shutil
import tempfile
import uuid
from pathlib import Path

from deployed import HERE, TIMEOUT, NodeTest


class Sharing(NodeTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        shutil.copy(HERE / "workers/sharing.py", cls.folder)
        (cls.folder / "requirements.txt").write_text("httpx==0.29.0\n")

    def setUp(self):
        # An instance in which jobs have held each other up would no longer be shared.
        self.name = f"group-{uuid.uuid4().hex[:8]}"
        self.deploy(self.folder / "sharing.py", f"--name={self.name}")
        self.addCleanup(self.quorate, "agent", "undeploy", self.name)

    def together(self, *capabilities):
        return [self.start(one, f"{self.name}/{len(capabilities)}") for one in capabilities]

    def assert_unharmed(self, neighbour):
        """Its step has made one request, and this is the other."""
        self.server.await_arrivals(self.name, 1)
        self.server.arrive(self.name)
        self.assertEqual(self.json_of(neighbour), [2, 1, 1])

    def test_async_handlers_share_an_instance(self):
        instances = {self.json_of(task)[0] for task in self.together(*["shared"] * 16)}
        self.assertEqual(len(instances), 1)

    def test_plain_handlers_get_an_instance_each(self):
        instances = {self.json_of(task)[0] for task in self.together(*["alone"] * 3)}
        self.assertEqual(len(instances), 3)

    def test_plain_steps_of_different_jobs_overlap(self):
        self.assertEqual(list(map(self.json_of, self.together(*["overlapping"] * 16))), [16] * 16)

    def test_a_step_that_holds_a_lock_ends_before_another_needs_it(self):
        self.assertEqual(list(map(self.json_of, self.together(*["locking"] * 3))), [True] * 3)

    def test_a_handler_that_would_bury_the_holder_of_its_lock_is_told_so(self):
        for kind in ("Lock", "RLock", "Semaphore"):
            error, is_free_afterwards = self.json_of(self.start("contending", kind))
            self.assertIn("a lock that a waiting plain step or thread holds", error)
            self.assertTrue(is_free_afterwards)

    def test_a_slow_step_does_not_time_out_another(self):
        self.assertEqual(list(map(self.json_of, self.together("timed", "slow"))), [True, True])

    def test_a_long_step_does_not_keep_others_from_running(self):
        neighbour, patient = self.together("neighbour", "patient_step")
        self.server.await_arrivals(f"patient-{patient}", 1)
        self.assert_unharmed(neighbour)

        self.server.arrive(f"patient-{patient}")
        self.assertEqual(self.json_of(patient), 2)

    def test_a_cancel_frees_the_stack_of_a_step(self):
        self.check_cancel_of("sleeping_step")

    def test_a_cancel_frees_the_loop_of_a_handler_that_blocks(self):
        self.check_cancel_of("blocking_its_loop")

    def check_cancel_of(self, capability):
        neighbour, sleeper = self.together("neighbour", capability)
        self.server.await_arrivals(f"sleeping-{sleeper}", 1)
        self.client.cancel(sleeper)

        self.assert_unharmed(neighbour)
        self.assertEqual(self.client.wait(sleeper, timeout=TIMEOUT).state, "cancelled")

    def test_a_deadlock_fails_only_its_job(self):
        neighbour, deadlocked = self.together("neighbour", "deadlocked")
        self.assertIn("Deadlock", self.client.wait(deadlocked, timeout=TIMEOUT).error)
        self.assert_unharmed(neighbour)

    def test_an_exit_fails_only_its_job(self):
        neighbour, exiting = self.together("neighbour", "exiting")
        self.assertIn("SystemExit", self.client.wait(exiting, timeout=TIMEOUT).error)
        self.assert_unharmed(neighbour)

    def test_a_leftover_thread_makes_way(self):
        neighbour, leaving = self.together("neighbour", "leaving_a_thread")
        self.assertIs(self.json_of(leaving), True)
        self.assert_unharmed(neighbour)

    def test_each_line_has_its_level_and_its_task(self):
        for task in self.together("logging_lines", "logging_lines"):
            self.client.result(task, timeout=TIMEOUT)
            expected = [
                ("info", f"begun by {task}"),
                ("debug", "DEBUG one"),
                ("info", "INFO two"),
                ("warn", "WARNING three"),
                ("error", "ERROR four"),
                ("warn", "five"),
            ]
            self.assertEqual(self.log(self.name, task), expected)
