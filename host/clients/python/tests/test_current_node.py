"""Problem codes, and the fields and filters of the current API version, on one node."""

import os
import unittest

from waiting import WAIT, until

from quorate import QuorateError
from quorate.testing import LocalCluster

cluster = LocalCluster(timeout=WAIT)


def setUpModule():
    unittest.enterModuleContext(cluster)


class CurrentNode(unittest.TestCase):
    def setUp(self):
        self.namespace = f"n{os.urandom(6).hex()}"
        self.client = cluster.client(namespace=self.namespace, timeout=WAIT)

    def refusal(self, method, *arguments, **options):
        with self.assertRaises(QuorateError) as raised:
            method(*arguments, **options)
        return raised.exception.kind, raised.exception.code

    def test_code_refines_the_kind(self):
        client = self.client
        client.put("a", "1")

        refused = self.refusal(client.put, "a", "2", if_absent=True)
        self.assertEqual(refused, ("conflict", "condition-failed"))
        refused = self.refusal(client.request, "GET", "/v1/nothing")
        self.assertEqual(refused, ("not-found", "no-such-route"))
        self.assertEqual(self.refusal(client.task, "t00000000ffffffff"), ("not-found", "not-found"))

    def test_fairness_key_and_overlap_rule_are_fields(self):
        task = self.client.task(self.client.submit("work", fairness_key="k"))
        self.assertEqual(task.record["spec"]["fairness_key"], "k")

        added = self.client.add_schedule("a", "@daily", "work", overlap="skip", fairness_key="k")
        self.assertEqual(added.record["overlap"], "skip")
        self.assertEqual(added.record["task"]["fairness_key"], "k")

    def test_waiting_tasks_are_listed_apart(self):
        worker = cluster.worker(namespace=self.namespace)
        worker.task("flow")(lambda job: job.signal("go"))
        cluster.start(worker)
        self.addCleanup(worker.stop)
        suspended, unserved = self.client.submit("flow"), self.client.submit("nobody")
        until(lambda: self.client.task(suspended).waiting)

        for waiting, ids in (
            (True, {suspended}),
            (False, {unserved}),
            (None, {suspended, unserved}),
        ):
            listed = self.client.tasks(state="queued", waiting=waiting)
            self.assertEqual({task.id for task in listed}, ids)

    def test_misspelt_signal_logs_what_the_task_waits_for(self):
        worker = cluster.worker(namespace=self.namespace)
        worker.task("flow")(lambda job: job.signal("go"))
        cluster.start(worker)
        self.addCleanup(worker.stop)
        task = self.client.submit("flow")
        until(lambda: self.client.task(task).waiting)

        with self.assertLogs("quorate", "WARNING") as logged:
            self.client.signal(task, "Go")
        self.assertIn('waits for "go"', logged.output[0])
