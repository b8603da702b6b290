"""Workflows against a real cluster. Each test has a namespace and a worker of its own."""

import asyncio
import logging
import os
import subprocess
import sys
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from unittest import mock

from relay import Relay
from waiting import WAIT, until

from quorate import (
    ConflictError,
    GraphTask,
    PermanentError,
    QuorateError,
    Waiting,
)
from quorate.testing import LocalCluster

cluster = LocalCluster(timeout=WAIT)


def setUpModule():
    unittest.enterModuleContext(cluster)


def shout(job):
    if job.text == "bad":
        raise PermanentError("a bad item")
    return job.text.upper()


class Case(unittest.TestCase):
    def setUp(self):
        self.namespace = f"n{os.urandom(6).hex()}"
        self.client = cluster.client(namespace=self.namespace, timeout=WAIT)
        self.worker_url = cluster.url
        self.ran = []
        # Many handlers here fail on purpose.
        self.enterContext(mock.patch.object(logging.getLogger("quorate"), "disabled", True))

    def use_relay(self):
        """Puts a relay between the node and the workers that are created from now on."""
        self.relay = self.enterContext(closing(Relay(cluster.url)))
        self.worker_url = self.relay.url

    def new_worker(self, **options):
        return cluster.worker(url=self.worker_url, namespace=self.namespace, **options)

    def serve(self, *handlers, concurrency=1, **settings):
        worker = self.new_worker(concurrency=concurrency)
        for handler in (shout, *handlers):
            worker.task(handler, **settings)
        cluster.start(worker)
        self.addCleanup(worker.stop)

    def start(self, handler, input=None, **options):
        self.serve(handler)
        return self.submit(handler.__name__, input, **options)

    def submit(self, capability, input=None, **options):
        defaults = {"attempts": 3, "backoff": 0.001, "heartbeat_timeout": WAIT}
        return self.client.submit(capability, input, **defaults | options)

    def note(self, value):
        self.ran.append(value)
        return value

    def fails(self, error):
        self.ran.append(str(error))
        raise error

    def result(self, id):
        return self.client.result(id, timeout=WAIT)

    def ended(self, id):
        return self.client.wait(id, timeout=WAIT)

    def suspended(self, id, *names):
        def is_suspended():
            task = self.client.task(id)
            self.assertFalse(task.finished, task.error)
            return task.waiting and sorted(task.waiting.on) == sorted(names) and task

        return until(is_suspended)

    def paused(self, id):
        def is_paused():
            task = self.client.task(id)
            self.assertFalse(task.finished, task.error)
            return task.run and task.run.paused and task

        return until(is_paused)

    def wake(self, id, signal):
        """Sends a signal once the task has suspended for it, which forces a replay."""
        self.suspended(id, signal)
        self.client.signal(id, signal)

    def skip_time(self, duration):
        cluster.skip_time(duration, namespace=self.namespace)

    def journal(self, id):
        return {entry.name: entry for entry in self.client.journal(id)}


class Orders(Case):
    def serve_orders(self, timeout, cool_off):
        def charge_card(order):
            return self.note({"charged": order["items"]})

        async def refund(charge):
            return self.note(["refunded", charge])

        def ship(job):
            return self.note(job.text)

        async def order(job):
            charge = await job.step("charge", charge_card, job.json())
            items = job.json()["items"]
            parts = [job.spawn(f"ship/{i}", "ship", item) for i, item in enumerate(items)]
            self.results = await job.all(parts)
            if await job.signal("approval", timeout=timeout) is None:
                return await job.step("refund", refund, charge)
            await job.sleep("cool-off", cool_off)
            return "done"

        def blocking_order(job):
            charge = job.step("charge", charge_card, job.json())
            items = job.json()["items"]
            parts = [job.spawn(f"ship/{i}", "ship", item) for i, item in enumerate(items)]
            self.results = job.all(parts)
            if job.signal("approval", timeout=timeout) is None:
                return job.step("refund", refund, charge)
            job.sleep("cool-off", cool_off)
            return "done"

        self.serve(ship, order, blocking_order)
        for capability in ("order", "blocking_order"):
            self.ran.clear()
            yield self.submit(capability, {"items": ["a", "b"]})

    def test_approved_order_completes(self):
        for id in self.serve_orders(timeout=86400, cool_off=0.05):
            task = self.suspended(id, "approval")
            self.assertEqual((task.state, task.waiting), ("queued", Waiting(1, ["approval"])))
            self.assertEqual((task.workflow.entries, task.workflow.settled), (4, 3))
            self.client.signal(id, "approval", {"by": "finance"})
            self.assertEqual(self.result(id).text, "done")
            self.assertCountEqual(self.ran, [{"charged": ["a", "b"]}, "a", "b"])
            results = [(one.name, one.text) for one in self.results]
            self.assertEqual(results, [("ship/0", "a"), ("ship/1", "b")])
            self.assertEqual(self.journal(id)["approval"].value.json(), {"by": "finance"})
            tree = self.client.tree(id)
            self.assertEqual([one.id for one in tree.tasks], [id, *(r.id for r in self.results)])
            self.assertEqual((tree.tasks[2].depth, tree.tasks[2].workflow.name), (1, "ship/1"))
            self.assertTrue(self.client.tree(id, limit=1).truncated)
        roots, everything = self.client.tasks(roots=True), self.client.tasks()
        self.assertEqual((len(list(roots)), len(list(everything))), (2, 6))

        first, second = self.client.tasks(roots=True)
        self.client.remove(first.id)
        self.assertEqual(len(list(self.client.tasks())), 3)
        self.client.remove(second.id, tree=False)
        self.assertEqual(len(list(self.client.tasks())), 2)

    def test_order_without_approval_is_refunded(self):
        for id in self.serve_orders(timeout=0.05, cool_off=3600):
            self.assertEqual(self.result(id).json(), ["refunded", {"charged": ["a", "b"]}])
            self.assertTrue(self.journal(id)["approval"].timed_out)
            self.assertRaises(ConflictError, self.client.signal, id, "approval")


class Replay(Case):
    def test_one_slot_finishes_a_thousand_children(self):
        async def parent(job):
            children = [job.spawn(f"child/{n}", "shout", str(n)) for n in range(1000)]
            return sum(one.json() for one in await job.all(children))

        id = self.start(parent)
        self.assertEqual(self.client.result(id, timeout=5 * WAIT).json(), sum(range(1000)))
        self.assertEqual(self.client.task(id).attempts, 2)

    def test_handler_gains_and_reorders_steps(self):
        async def changing(job):
            names = "ab" if job.attempt == 1 else "bca"
            values = [await job.step(it, self.note, (it, job.attempt)) for it in names]
            self.assertIsInstance(values[0], list)
            await job.signal("go")
            return values

        self.serve(changing, strict=False)
        id = self.submit("changing")
        self.suspended(id, "go")
        self.client.signal(id, "go")
        self.assertEqual(self.result(id).json(), [["b", 1], ["c", 2], ["a", 1]])
        self.assertEqual(self.ran, [("a", 1), ("b", 1), ("c", 2)])

    def test_first_is_the_same_in_every_attempt(self):
        def gate(job):
            return job.signal("open")

        async def race(job):
            children = [job.spawn(name, "gate") for name in "ab"]
            self.note((await job.first(children)).name)
            await job.all(children)

        self.serve(gate, race)
        id = self.submit("race")
        self.suspended(id, "a", "b")
        self.client.signal(self.journal(id)["b"].task, "open")
        self.suspended(id, "a")
        self.client.signal(self.journal(id)["a"].task, "open")
        self.result(id)
        self.assertEqual(self.ran, ["b", "b"])

    def test_suspension_passes_except_clauses_and_starts_no_step(self):
        async def stubborn(job):
            try:
                return await job.signal("go")
            except Exception:  # noqa: BLE001
                return self.note("caught")
            finally:
                await job.step("last", self.note, job.attempt)

        def blocking(job):
            try:
                return job.signal("go")
            except BaseException:  # noqa: BLE001
                return "swallowed"

        self.serve(stubborn, blocking)
        for id in (self.submit("stubborn"), self.submit("blocking")):
            self.suspended(id, "go")
            self.client.signal(id, "go", "yes")
            self.assertEqual(self.result(id).text, "yes")
        self.assertEqual(self.ran, [2])

    def test_branches_go_on_while_another_waits(self):
        async def branches(job):
            async def steps():
                for name in "abc":
                    await job.step(name, self.note, name)
                return await job.signal("right")

            return [one.text for one in await asyncio.gather(job.signal("left"), steps())]

        id = self.start(branches)
        self.assertEqual(self.suspended(id, "left", "right").waiting.need, 1)
        self.client.signal(id, "right", "R")
        self.suspended(id, "left")
        self.client.signal(id, "left", "L")
        self.assertEqual((self.result(id).json(), self.ran), (["L", "R"], ["a", "b", "c"]))

    def test_wait_ends_while_a_step_runs(self):
        def threads(job):
            started, signalled = threading.Event(), threading.Event()
            with ThreadPoolExecutor() as pool:
                step = pool.submit(job.step, "slow", lambda: started.set() or signalled.wait(WAIT))
                started.wait()
                job.signal("go")
                signalled.set()
                return [step.result(), job.attempt]

        id = self.start(threads)
        until(lambda: "go" in self.journal(id))
        self.client.signal(id, "go")
        self.assertEqual(self.result(id).json(), [True, 1])

    def test_only_detached_children_outlive_the_parent(self):
        def parent(job):
            job.first([job.spawn("attached", "nobody"), job.start.sleep("enough", 0)])
            job.spawn("detached", "nobody", detached=True, labels={"kind": "audit"})

        id = self.start(parent)
        self.result(id)
        journal = self.journal(id)
        self.assertEqual(self.ended(journal["attached"].task).state, "cancelled")
        [audit] = self.client.tasks(labels={"kind": "audit"}, state="queued")
        self.assertEqual((audit.workflow.parent, audit.id), (id, journal["detached"].task))

    def test_large_values_become_blobs(self):
        large = os.urandom(100_000).hex()

        async def heavy(job):
            value = await job.step("step", self.note, large)
            # Together, these inline inputs exceed the size of one write.
            inputs = [value, *[value[:60_000]] * 30]
            children = [job.spawn(str(n), "shout", it) for n, it in enumerate(inputs)]
            results = [one.text for one in await job.all(children)]
            return [results == [it.upper() for it in inputs], (await job.signal("go")).text]

        id = self.start(heavy)
        self.client.signal(id, "go", large)
        self.assertEqual((self.result(id).json(), self.ran), ([True, large], [large]))
        step = self.journal(id)["step"]
        self.assertEqual((step.value.json(), "blob" in step.record["value"]), (large, True))

    def test_concurrent_writes_fail_alone(self):
        together = asyncio.Barrier(8)

        async def steps(job):
            await together.wait()
            fields = {"unknown": 1} if job.text == "0" else {}
            job.spawn("child", "nobody", detached=True, fields=fields)
            return await job.step("step", str, job.text)

        self.serve(steps, concurrency=8)
        bad, *good = [self.submit("steps", n) for n in range(8)]
        self.assertEqual([self.result(id).json() for id in good], list(range(1, 8)))
        self.assertRegex(self.paused(bad).error, "unknown field")


class Graphs(Case):
    def test_tasks_get_the_results_of_their_dependencies(self):
        async def join(job):
            return [(await job.result(name)).text for name in ("first", "piped")]

        self.serve(join)
        graph = {
            "join": GraphTask("join", after=["first", "piped"]),
            "piped": GraphTask("shout", after="first"),
            "first": GraphTask("shout", "a"),
        }
        ids = self.client.submit_graph(graph, key="once")
        self.assertEqual(self.result(ids["join"]).json(), ["A", "A"])
        self.assertEqual(self.client.submit_graph(graph, key="once"), ids)

    def test_failed_dependency_fails_the_task(self):
        self.serve()
        graph = {"a": GraphTask("shout", "bad"), "b": GraphTask("shout", after="a")}
        self.assertIn("a bad item", self.ended(self.client.submit_graph(graph)["b"]).error)

    def test_bad_graph_creates_nothing(self):
        cycle = {"a": GraphTask("shout", after="b"), "b": GraphTask("shout", after="a")}
        unknown = {"a": GraphTask("shout", after="missing")}
        for graph, message in ((cycle, "cycle"), (unknown, "missing"), (["a"], "mapping")):
            self.assertRaisesRegex(QuorateError, message, self.client.submit_graph, graph)
        self.assertEqual(list(self.client.tasks()), [])


class Processes(Case):
    def setUp(self):
        super().setUp()
        self.log = Path(self.enterContext(tempfile.TemporaryDirectory()), "log")

    def start_worker(self):
        env = {"URL": cluster.url, "TOKEN": cluster.token, "NAMESPACE": self.namespace}
        worker = subprocess.Popen(
            [sys.executable, Path(__file__).with_name("workflow_worker.py"), self.log],
            env=os.environ | {f"QUORATE_{name}": value for name, value in env.items()},
        )
        self.addCleanup(worker.wait)
        self.addCleanup(worker.kill)
        return worker

    def test_killed_worker_repeats_no_recorded_step(self):
        worker, id = self.start_worker(), self.submit("killed")
        until(lambda: self.client.progress(id))
        worker.kill()
        worker.wait()
        self.start_worker()
        self.assertEqual(self.result(id).json(), ["one", "released", "leaf"])
        hang = f"hang {self.client.task(id).record['spec']['trace']}-{id}/hang"
        self.assertCountEqual(self.log.read_text().splitlines(), ["one", hang, hang, "leaf"])

    def test_workflows_run_in_child_processes(self):
        self.start_worker()
        id = self.submit("isolated")
        self.suspended(id, "go")
        self.client.signal(id, "go", "yes")
        self.assertEqual(self.result(id).json(), ["isolated", ["isolated_async", "leaf"], "yes"])
        self.assertEqual(self.log.read_text().split(), ["isolated", "isolated_async", "leaf"])
