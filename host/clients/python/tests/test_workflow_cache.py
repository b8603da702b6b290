"""What a long journal costs a worker, and when its cached copy must not be used."""

import unittest

from relay import problem
from test_workflows import WAIT, Case, cluster

from quorate import Cancelled

# Enough steps for the journal to be cached, and too many for a lease to carry it.
STEPS = 70
# An entry with its share of the frames around it.
ENTRY_BYTES = 200


def setUpModule():
    unittest.enterModuleContext(cluster)


class LongJournals(Case):
    def setUp(self):
        super().setUp()
        self.use_relay()

    def test_loop_with_short_sleeps_is_linear(self):
        turns = 300

        async def looping(job):
            for turn in range(turns):
                await job.step(f"step/{turn}", self.note, turn)
                await job.sleep(f"sleep/{turn}", 0.001)

        id = self.start(looping)
        self.result(id)
        self.assertEqual(self.ran, list(range(turns)))
        # A turn changes three entries. A replay in every turn would read 90,000.
        self.assertLess(self.relay.received_bytes, 10 * turns * ENTRY_BYTES)
        self.assertLess(self.client.task(id).attempts, turns / 5)

    def test_wake_up_reads_only_the_changes(self):
        def waiting(job):
            job.all([job.start.step(f"step/{number}", int) for number in range(STEPS)])
            job.signal("go")

        # A worker caches nothing if a renewal learns of the suspension before the write does.
        refusal = problem("invalid", 400, "no renewals")
        self.relay.rule = lambda request: refusal if b"Renew" in request else None

        id = self.start(waiting)
        self.suspended(id, "go")
        self.relay.received_bytes = 0
        self.client.signal(id, "go")
        self.result(id)
        self.assertLess(self.relay.received_bytes, 10 * ENTRY_BYTES)

    def test_retry_from_a_step_drops_the_cached_results(self):
        async def stepping(job):
            attempts = [await job.step(f"step/{n}", int, job.attempt) for n in range(STEPS)]
            await job.signal("go")
            return attempts

        id = self.start(stepping)
        for step in ("step/5", "step/15"):
            self.suspended(id, "go")
            self.client.cancel(id, grace=0)
            self.client.retry(id, from_step=step)
        self.wake(id, "go")
        self.assertEqual(self.result(id).json(), [1] * 5 + [2] * 10 + [3] * (STEPS - 15))

    def test_retry_drops_a_cached_child_that_it_spawns_again(self):
        async def child(job):
            try:
                return await job.signal("never") if job.text == "1" else "respawned"
            except Cancelled:
                await job.step("undo", int)
                raise

        async def parent(job):
            await job.all([job.step(f"step/{number}", int) for number in range(STEPS)])
            spawned = job.spawn("child", "child", job.attempt)
            await job.step("last", int)
            await job.signal("go")
            return (await spawned).text

        self.serve(child, parent)
        id = self.submit("parent")
        self.suspended(id, "go")
        first = self.journal(id)["child"].task
        self.suspended(first, "never")

        # A child that has compensated cannot be retried, so the parent's retry removes its entry.
        self.client.cancel(first, grace=WAIT)
        self.ended(first)
        self.client.cancel(id, grace=0)
        self.client.retry(id)
        self.client.signal(id, "go")
        self.assertEqual(self.result(id).text, "respawned")
