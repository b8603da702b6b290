"""Runs that release 0.1.0 has suspended finish by the rules under which they began."""

import unittest

from deploying import Case, cluster
from waiting import until

from quorate import Cancelled


def setUpModule():
    unittest.enterModuleContext(cluster)


def step(name, value="1"):
    return {"name": name, "value": {"text": value}}


def signal(name):
    return {"name": name, "signal": True}


class OldJournals(Case):
    def setUp(self):
        super().setUp()
        # Like a worker of 0.1.0, this one registers without `failing`.
        registration = {"name": "old", "capabilities": ["flow"], "slots": 1}
        self.agent = self.client.request(
            "POST", "/v1/agents", registration, namespace=self.namespace
        )
        self.id = self.begin()

    def old_attempt(self, *entries):
        """Writes the entries, and suspends the run on the last of them."""
        poll = {"incarnation": self.agent["incarnation"], "wait_ms": 1000}
        path = f"/v1/agents/{self.agent['id']}/leases"
        [grant] = until(lambda: self.client.request("POST", path, poll)["leases"])

        write = {
            "token": grant["lease"]["token"],
            "after": max((one.record["seq"] for one in self.client.journal(self.id)), default=0),
            "entries": list(entries),
            "suspend": {"on": [entries[-1]["name"]]},
        }
        written = self.client.request("POST", f"/v1/tasks/{self.id}/journal", write)
        self.assertTrue(written["suspended"])

    def upgrade_and_wake(self, handler):
        path = f"/v1/agents/{self.agent['id']}"
        self.client.request("DELETE", path, incarnation=self.agent["incarnation"])
        self.flow(handler)
        self.client.signal(self.id, "go")

    def ship(self, job):
        job.step("charge", self.note, "charge")
        job.signal("go")
        job.step("ship", self.note, "ship")

    def test_wait_that_was_skipped_before_is_no_divergence(self):
        self.old_attempt(signal("removed"), step("charge"), signal("go"))
        self.upgrade_and_wake(self.ship)
        self.assertEqual((self.ended(self.id).state, self.ran), ("completed", ["ship"]))

    def test_step_that_was_skipped_with_a_warning_is_no_divergence(self):
        self.old_attempt(step("pay"), step("$diverged"), step("charge"), signal("go"))
        self.upgrade_and_wake(self.ship)
        self.assertEqual((self.ended(self.id).state, self.ran), ("completed", ["ship"]))

    def test_step_that_only_the_new_code_skips_pauses(self):
        self.old_attempt(step("pay"), step("charge"), signal("go"))
        self.upgrade_and_wake(self.ship)
        self.assertIn("--from pay", self.paused(self.id).error)

    def test_old_child_is_not_waited_for(self):
        def flow(job):
            job.spawn("audit", "nobody")
            job.signal("go")

        self.old_attempt({"name": "audit", "child": {"capabilities": ["nobody"]}}, signal("go"))
        self.upgrade_and_wake(flow)
        self.assertEqual(self.ended(self.id).state, "completed")

    def test_compensation_in_except_exception_finishes(self):
        def flow(job):
            try:
                job.signal("approval")
            except Exception as error:
                self.assertIsInstance(error, Cancelled)
                job.step("undo", self.note, "undo")
                job.signal("go")
                job.step("mail", self.note, "mail")
                raise

        self.old_attempt(signal("approval"))
        self.client.cancel(self.id, grace="1h")
        self.old_attempt(step("$interrupted", '"approval"\n'), step("undo"), signal("go"))
        self.upgrade_and_wake(flow)
        self.assertEqual(self.ended_run(self.id).cancel.outcome, "compensated")
        self.assertEqual(self.ran, ["mail"])
