"""Counts the requests that a workflow costs its worker."""

import unittest

import test_workflows
from relay import problem
from waiting import WAIT


def setUpModule():
    unittest.enterModuleContext(test_workflows.cluster)


class RealCluster(test_workflows.Case):
    def setUp(self):
        super().setUp()
        self.use_relay()

    def test_lone_workflow_takes_four_requests(self):
        def steps(job):
            return [job.step(f"step/{number}", int, number) for number in range(3)]

        self.serve(steps)
        result = self.client.run("steps", heartbeat_timeout=WAIT)
        self.assertEqual(result.json(), [0, 1, 2])

        # The number of renewals depends on the time that has passed.
        routes = [one.rpartition("/")[2] for one in self.relay.routes if "/v1/tasks/" in one]
        self.assertEqual([one for one in routes if one != "renew"], [*["journal"] * 3, "complete"])

    def test_wake_up_reads_no_journal(self):
        def waking(job):
            job.step("once", self.note, "once")
            return job.signal("go").text

        id = self.start(waking)
        self.suspended(id, "go")
        self.client.signal(id, "go", "awake")
        self.assertEqual((self.result(id).text, self.ran), ("awake", ["once"]))
        self.assertEqual([one for one in self.relay.routes if one.startswith("GET")], [])

    def test_lease_that_arrives_again_repeats_no_step(self):
        refusals = [problem("conflict", 409, "refused")]

        def refuse_first(request):
            return refusals.pop() if refusals and b"Finish" in request else None

        def repeated(job):
            job.step("once", self.note, "once")
            return job.attempt

        self.relay.rule = refuse_first
        self.assertEqual(self.result(self.start(repeated)).json(), 1)
        self.assertEqual((refusals, self.ran), ([], ["once"]))
