"""A task that meets a limit frees the worker's only slot, and goes on once there is space.

The soak suite `deployed` fills a real session's queue.
"""

import asyncio
import tempfile
import threading
import unittest
from pathlib import Path

import test_workflows
from relay import problem
from test_workflows import cluster
from waiting import WAIT, until

from quorate import Stored

LARGE = "x" * 70_000


def setUpModule():
    unittest.enterModuleContext(cluster)


class Limits(test_workflows.Case):
    def setUp(self):
        super().setUp()
        self.use_relay()
        self.refused = threading.Event()

    def refuse(self, part, kind="busy", status=429):
        """Refuses the requests that have `part`. Returns a function that makes space."""
        has_space = threading.Event()

        def refuse(request):
            if part in request and not has_space.is_set():
                self.refused.set()
                return problem(kind, status, "it is full")
            return None

        self.relay.rule = refuse
        return has_space.set

    def cap(self, **caps):
        self.client.set_quota("cap", stored=Stored(**caps))
        return lambda: self.client.remove_quota("cap")

    def check(self, action, make_space):
        async def limited(job):
            try:
                await job.step("before", self.note, "before")
                return await action(job)
            finally:
                await job.step("after", self.note, "after")

        id = self.start(limited, attempts=1)
        until(lambda: self.client.task(id).state in ("retrying", "dead-letter"))
        self.assertEqual(self.result(self.submit("shout", "other")).text, "OTHER")
        self.assertNotIn("after", self.ran)

        make_space()
        self.result(id)
        self.assertCountEqual(self.ran, {"before", "after", *self.ran})

    def test_cap_on_sessions(self):
        self.client.put("a/only", "")
        self.check(lambda job: job.send("send", "shout", "one"), self.cap(keys=1))

    def test_cap_on_blobs(self):
        self.check(lambda job: job.spawn("child", "shout", LARGE), self.cap(blob_bytes=1))

    def test_limit_on_tasks(self):
        self.check(lambda job: job.spawn("child", "shout"), self.refuse(b"Child"))

    def test_full_disk(self):
        self.check(lambda job: job.spawn("child", "shout", LARGE), self.refuse(LARGE.encode()))

    def test_memory_for_journals(self):
        self.check(lambda job: job.sleep("nap", 0), self.refuse(b"Sleep", "full", 507))

    def test_full_queue_or_outbox_keeps_the_order_and_the_running_step(self):
        async def sends(job):
            await job.step("quick", self.note, "quick")
            await job.all([job.send(f"send/{n}", "nobody", "one", n) for n in range(3)])

        def branches(job):
            slow = job.step("slow", lambda: self.note("slow") and self.refused.wait(WAIT))
            return asyncio.gather(slow, sends(job))

        self.check(branches, self.refuse(b"send/1"))
        turns = self.client.tasks(capability="nobody")
        self.assertEqual([one.record["spec"]["input"]["text"] for one in turns], ["0", "1", "2"])

    def test_task_does_not_complete_without_its_detached_child(self):
        def parent(job):
            job.spawn("child", "nobody", detached=True)

        make_space = self.refuse(b"Child")
        id = self.start(parent, attempts=1)
        until(lambda: self.client.task(id).state in ("retrying", "completed"))
        make_space()
        self.result(id)
        self.assertEqual(len(list(self.client.tasks(capability="nobody"))), 1)

    def test_running_step_gets_the_child_that_it_waits_for(self):
        make_space = self.refuse(b"Child")

        def await_child():
            self.refused.wait(WAIT)
            make_space()
            until(lambda: list(self.client.tasks(capability="nobody")))

        async def parent(job):
            async def spawn():
                await job.step("quick", self.note, "quick")
                job.spawn("child", "nobody", detached=True)
                await job.step("after", self.note, "after")

            await asyncio.gather(job.step("slow", await_child), spawn())

        self.result(self.start(parent, attempts=1))

    def test_result_without_space_uses_no_attempt(self):
        def large(job):
            job.step("only", self.note, "only")
            return LARGE

        make_space = self.refuse(LARGE.encode(), "full", 507)
        id = self.start(large, attempts=1)
        until(lambda: self.client.task(id).state in ("retrying", "dead-letter"))
        make_space()
        self.assertEqual(self.result(id).text, LARGE)
        self.assertEqual(self.ran, ["only"])


class DrainsWithoutSpace(test_workflows.Case):
    """The test's state is in files, which a handler's child process shares."""

    def setUp(self):
        super().setUp()
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.log = folder / "log"
        self.log.touch()
        self.space = folder / "space"

    def note(self, value):
        with self.log.open("a") as log:
            log.write(value[0])
        return value

    def start_old(self, handler, refused, **settings):
        """Returns a worker without any time to drain, once it has looked at a refusal."""

        def refuse(request):
            if refused in request and not self.space.exists():
                self.note("refusal")
                return problem("full", 507, "it is full")
            return None

        self.use_relay()
        self.relay.rule = refuse
        old = self.new_worker(drain_timeout=0)
        old.task(handler, **settings)
        cluster.start(old)
        id = self.submit(handler.__name__)
        self.await_refusals()
        return old, id

    def await_refusals(self):
        enough = self.log.read_text().count("r") + 3
        until(lambda: self.log.read_text().count("r") >= enough)

    def check_one_charge(self, value, refused, **settings):
        def pay(job):
            return len(job.step("charge", self.note, value))

        old, id = self.start_old(pay, refused, **settings)
        old.stop()
        self.await_refusals()

        self.serve(pay)
        self.space.touch()
        self.assertEqual(self.result(id).json(), len(value))
        self.assertEqual(self.log.read_text().count("x"), 1)

    def test_small_result_outlasts_the_timeout(self):
        self.check_one_charge("x", b"charge")

    def test_large_result_outlasts_the_timeout(self):
        self.check_one_charge(LARGE, LARGE.encode())

    def test_result_in_a_child_process_outlasts_the_timeout(self):
        self.check_one_charge("x", b"charge", process=True)

    def test_step_without_a_result_does_not_keep_the_worker(self):
        async def hang(job):
            await job.step("stuck", asyncio.Event().wait)

        old, _ = self.start_old(hang, b"$running/")
        old.stop()
        until(lambda: all(one.status != "up" for one in self.client.agents(capability="hang")))
