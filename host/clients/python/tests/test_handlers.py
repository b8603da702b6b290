"""What only the Python worker has. The conformance suite tests the rest."""

import os
import subprocess
import sys
import unittest
from contextlib import suppress
from pathlib import Path
from signal import SIGINT, SIGKILL, SIGTERM

from waiting import WAIT, until

import quorate
from quorate import TaskFailedError
from quorate.testing import LocalCluster

cluster = LocalCluster(timeout=WAIT)


def setUpModule():
    unittest.enterModuleContext(cluster)


def is_running(pid):
    with suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    return False


class Case(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        namespace = cls.__name__.lower()
        cls.client = cluster.client(namespace=namespace, timeout=WAIT)
        env = {"URL": cluster.url, "TOKEN": cluster.token, "NAMESPACE": namespace}
        cls.worker = subprocess.Popen(
            [sys.executable, Path(__file__).with_name("isolated_worker.py")],
            env=os.environ | {f"QUORATE_{name}": value for name, value in env.items()},
            process_group=0,
        )
        cls.addClassCleanup(cls.worker.wait)
        cls.addClassCleanup(cls.worker.kill)

    def submit(self, capability, input=None, **options):
        return self.client.submit(
            capability, input, **{"attempts": 1, "heartbeat_timeout": WAIT} | options
        )

    def result(self, id):
        return self.client.result(id, timeout=WAIT)

    def error(self, id):
        return self.client.wait(id, timeout=WAIT).error

    def hog(self):
        """Returns the task, and the ids of the fork server, the child and the child's child."""
        id = self.submit("hog", 600)
        return id, [int(pid) for pid in until(lambda: self.client.progress(id)).note.split()]


class Handlers(Case):
    def test_crash_fails_only_the_attempt(self):
        for ending, how in (("signal", "was killed by SIGKILL"), ("exit", "exited with code 7")):
            reason = f"ChildProcessError: the handler's process {how}"
            self.assertEqual(self.error(self.submit("end", ending)), reason)
        data = os.urandom(900_000).hex()
        self.assertEqual(self.result(self.submit("end", data)).text, data)

    def test_exceptions_leave_the_child(self):
        task = self.client.wait(self.submit("end", "permanent", attempts=3), timeout=WAIT)
        self.assertEqual(task.attempts, 1)
        self.assertEqual(task.error, "PermanentError: bad input")
        self.assertEqual(self.result(self.submit("end", "later")).text, "later")

    def test_trace_continues_in_the_child(self):
        trace = os.urandom(16).hex()
        with quorate.use_traceparent(f"00-{trace}-00000000000000aa-01"):
            id = self.submit("end", "nest")
        self.assertEqual(self.client.task(self.result(id).text).record["spec"]["trace"], trace)

    def test_generator_streams_from_the_child(self):
        stream = self.client.stream("parts", "go/stream", timeout=WAIT).text()
        self.assertTrue(is_running(next(stream)))
        self.client.put("go/stream", "")
        self.assertEqual(list(stream), ['{"n":1}\n'])
        self.assertEqual(self.result(self.submit("async_parts")).text, "ab")

    def test_cancellation_kills_a_child_that_holds_the_gil(self):
        id, (_, *children) = self.hog()
        # The worker serves a call meanwhile, and only a renewal can show it the cancellation.
        self.assertEqual(self.client.call("end", "a", timeout=WAIT).text, "a")
        self.client.cancel(id)
        until(lambda: not any(map(is_running, children)))
        self.assertEqual(self.result(self.submit("end", "a")).text, "a")

    def test_killed_fork_server_is_replaced(self):
        id, (server, *children) = self.hog()
        os.kill(server, SIGKILL)
        self.assertIn("fork server was killed", self.error(id))
        until(lambda: not any(map(is_running, children)))
        self.assertEqual(self.result(self.submit("end", "a")).text, "a")

    def test_exit_in_a_subtask_fails_only_the_attempt(self):
        self.assertRegex(self.error(self.submit("exit_in_subtask")), "^SystemExit: 3\n")
        self.assertEqual(self.result(self.submit("end", "a")).text, "a")

    def test_function_may_return_an_async_generator(self):
        self.assertRegex(
            self.error(self.submit("decorated")), r"^KeyboardInterrupt(.|\n)* in wrapped"
        )

    def test_blocked_loop_holds_up_no_other_work(self):
        id = self.submit("blocks_the_loop", "go/loop")
        output = self.client.follow(id)
        self.assertEqual(next(output).text, "before")
        self.assertEqual(self.client.call("end", "a", timeout=WAIT).text, "a")
        self.client.cancel(id)
        self.assertRaises(TaskFailedError, next, output)
        self.client.put("go/loop", "")


class Drained(Case):
    def test_child_finishes_after_a_signal_to_every_process(self):
        id = self.submit("parts", "go/drain")
        child = next(self.client.follow(id)).text
        os.killpg(self.worker.pid, SIGINT)
        os.kill(int(child), SIGTERM)
        self.client.put("go/drain", "")
        self.assertEqual(self.result(id).text, child + '{"n":1}\n')
        self.assertEqual(self.worker.wait(WAIT), 0)


class Aborted(Case):
    def test_children_end_before_the_worker(self):
        _, (server, child, grandchild) = self.hog()
        until(lambda: self.worker.terminate() or self.worker.poll() is not None)
        self.assertEqual([is_running(server), is_running(child)], [False, False])
        until(lambda: not is_running(grandchild))


class Killed(Case):
    def test_children_die_with_the_worker(self):
        _, processes = self.hog()
        os.killpg(self.worker.pid, SIGKILL)
        until(lambda: not any(map(is_running, processes)))
