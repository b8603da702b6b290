"""The clients' methods for tasks, queues, schedules, gossip keys and swarms, on one node."""

import asyncio
import socket
import threading
import unittest
from contextlib import ExitStack, suppress
from datetime import UTC, datetime, timedelta
from urllib.parse import urlsplit
from zoneinfo import ZoneInfo

from spying import spy_on_requests
from waiting import WAIT, until

import quorate
from quorate import NotFoundError, PermanentError, QuorateError, SubmitManyError
from quorate.testing import LocalCluster

cluster = LocalCluster(timeout=WAIT)


def setUpModule():
    unittest.enterModuleContext(cluster)


def ids(tasks):
    return [task.id for task in tasks]


def relay(stack):
    """Returns a URL that leads to the node, and the list of its sockets, which the test may cut."""
    listener, sockets = stack.enter_context(socket.create_server(("127.0.0.1", 0))), []
    stack.callback(listener.shutdown, socket.SHUT_RDWR)

    def copy(source, target):
        with suppress(OSError):
            while data := source.recv(65536):
                target.sendall(data)

    def accept():
        with suppress(OSError):
            while near := stack.enter_context(listener.accept()[0]):
                far = socket.create_connection(("127.0.0.1", urlsplit(cluster.url).port))
                sockets.extend([near, stack.enter_context(far)])
                for ends in ((near, far), (far, near)):
                    threading.Thread(target=copy, args=ends, daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return f"http://127.0.0.1:{listener.getsockname()[1]}", sockets


class Case(unittest.TestCase):
    def setUp(self):
        self.namespace = self._testMethodName[5:45].replace("_", "-").strip("-")
        self.client = cluster.client(namespace=self.namespace, timeout=WAIT)

    def serve(self, handler, name=None, **options):
        worker = cluster.worker(name, namespace=self.namespace, **options)
        worker.task("work")(handler)
        cluster.start(worker)
        self.addCleanup(worker.stop)
        return worker


class Tasks(Case):
    def test_many_inputs_get_ids_in_order(self):
        client = self.client
        # More tasks than one request takes, more bytes than one body takes, and a blob.
        inputs = [*range(1100), *(bytes([n]) * 60_000 for n in range(60)), bytes(70_000)]
        submitted = client.submit_many("work", iter(inputs), key="k", queue="q", delay=3600)
        keys = {task.id: task.record["spec"]["idempotency_key"] for task in client.tasks(queue="q")}
        self.assertEqual([keys[id] for id in submitted], [f"k/{n}" for n in range(1161)])
        self.assertEqual(len(keys), 1161)
        self.assertEqual(client.task(submitted[1099]).record["spec"]["input"], {"text": "1099"})
        self.assertEqual(client.task(submitted[-1]).record["spec"]["input"]["size"], 70_000)
        again = client.submit_many("work", range(3), key="k", queue="q", delay=3600)
        self.assertEqual(again, submitted[:3])
        self.assertEqual(ids(client.tasks(newest=True, limit=150)), submitted[::-1][:150])
        self.assertEqual(client.submit_many("work", []), [])
        self.assertEqual(len(set(client.submit_many("work", ["a", "a"], key="k" * 256))), 2)

    def test_long_listing_takes_large_pages_after_the_first(self):
        client = self.client
        client.submit_many("work", range(300))
        for first in (0, 100, 200):
            puts = [{"put": {"key": f"k/{first + n}", "value": "x"}} for n in range(100)]
            client.txn([], puts)

        sent = spy_on_requests(self)
        self.assertEqual(len(ids(client.tasks())), 300)
        self.assertEqual(len(client.keys("k/").entries), 300)
        self.assertEqual([one.path for one in sent], ["/v1/tasks"] * 2 + ["/v1/kv"] * 2)

    def test_partial_submission_tells_which_were_accepted(self):
        client = self.client
        other = client.submit("work", "another input", key="k/1")
        with self.assertRaisesRegex(SubmitManyError, "2 of 3 tasks.*key='k'.*input 1") as raised:
            client.submit_many("work", ["a", "b", "c"], key="k")
        self.assertIn("the same inputs and options", str(raised.exception))
        first, refused, last = raised.exception.ids
        self.assertEqual((refused, raised.exception.kind), (None, "conflict"))
        client.cancel(other)
        client.remove(other)
        repeated = client.submit_many("work", ["a", "b", "c"], key=raised.exception.key)
        self.assertEqual(repeated[::2], [first, last])
        with self.assertRaisesRegex(ValueError, "NaN"):
            client.submit_many("work", [1, float("nan")])
        self.assertCountEqual(ids(client.tasks()), repeated)

    def test_tasks_are_filtered_retried_and_removed(self):
        client, fixed = self.client, threading.Event()
        a = client.submit("work", queue="a", labels={"user": "1", "note": "x=y,z"})
        b, c = client.submit_many("work", [1, 2], queue="b", labels={"user": "2"})
        unserved = client.submit(["work", "gpu"])
        self.assertEqual(ids(client.tasks(labels={"user": None})), [a, b, c])
        self.assertEqual(ids(client.tasks(labels={"user": "1", "note": "x=y,z"})), [a])
        self.assertEqual(ids(client.tasks(capability="gpu")), [unserved])
        self.assertEqual(ids(client.tasks(limit=0)), [])
        self.assertIn("gpu", client.why(unserved).waits)

        def work(job):
            if not fixed.is_set():
                raise PermanentError("not yet")

        self.serve(work)
        with self.assertLogs("quorate") as logged:
            self.assertEqual({client.wait(id).state for id in (a, b, c)}, {"dead-letter"})
            until(lambda: logged.output)
        self.assertEqual(ids(client.tasks(state="dead-letter")), [a, b, c])
        self.assertEqual(len(client.why(a).decisions), 1)
        fixed.set()
        self.assertEqual(client.retry_all(queue="b"), quorate.Retried(count=2, skipped=0))
        self.assertEqual(client.task(a).state, "dead-letter")
        client.retry(a)
        self.assertEqual({client.wait(id).state for id in (a, b, c)}, {"completed"})
        client.remove(a)
        self.assertRaises(NotFoundError, client.task, a)
        self.assertRaises(quorate.ConflictError, client.remove, unserved)

    def test_paused_queue_holds_its_tasks(self):
        client = self.client
        client.pause_queue("a b")
        held, free = client.submit("work", queue="a b"), client.submit("work")
        client.submit("work", queue="a b", delay=timedelta(hours=1))
        self.serve(lambda job: None)
        client.result(free)
        queue = client.queue("a b")
        self.assertEqual((queue.paused, queue.depth, queue.delayed), (True, 2, 1))
        self.assertEqual(queue.demand, 0)
        self.assertEqual(queue.counts, {"queued": 2})
        self.assertEqual([one.name for one in client.queues()], ["a b", "default"])
        client.resume_queue("a b")
        self.assertEqual(client.wait(held).state, "completed")

    def test_durations_take_a_timedelta(self):
        client, minute = self.client, timedelta(minutes=1)
        names = ["backoff", "backoff_max", "queue_timeout", "start_timeout", "run_timeout"]
        options = dict.fromkeys([*names, "heartbeat_timeout", "delay"], minute)
        task = client.task(client.submit("work", **options))
        spec = task.record["spec"]
        self.assertEqual(list(spec["timeouts"].values()), [60_000] * 4)
        self.assertEqual(
            [spec["retry"]["backoff_ms"], spec["retry"]["backoff_max_ms"]], [60_000] * 2
        )
        self.assertEqual(spec["not_before"] - task.record["created"], 60_000_000)
        self.assertRaises(quorate.TimedOutError, client.result, task.id, timeout=timedelta(0))
        with client.lock("a/b", ttl=2 * minute, timeout=minute) as lock:
            self.assertEqual(
                client.request("GET", f"/v1/leases/{lock.lease.id}")["ttl_ms"], 120_000
            )

    def test_token_may_include_its_scheme(self):
        self.assertEqual(cluster.client(token=f"Bearer {cluster.token}\n").get("a/b"), None)


class Schedules(Case):
    def test_schedule_is_added_paused_and_removed(self):
        client, berlin = self.client, ZoneInfo("Europe/Berlin")
        added = client.add_schedule("nightly", "30 4 * * *", "work", time_zone=berlin, attempts=7)
        self.assertEqual(added.next.astimezone(berlin).strftime("%H:%M"), "04:30")
        self.assertEqual(added.record["task"]["retry"]["attempts_max"], 7)
        self.assertRaises(quorate.ConflictError, client.add_schedule, "nightly", "@daily", "work")
        client.pause_schedule("nightly")
        self.assertTrue(client.schedule("nightly").paused)

        client.add_schedule("often", "* * * * * *", "work", {"n": 1}, paused=True)
        self.assertEqual(
            [(it.name, it.fired) for it in client.schedules()], [("nightly", 0), ("often", 0)]
        )
        client.resume_schedule("often")
        fired = until(lambda: client.schedule("often").last_task)
        self.assertEqual(client.task(fired).record["spec"]["input"], {"text": '{"n": 1}'})
        client.remove_schedule("often")
        self.assertRaises(NotFoundError, client.schedule, "often")

    def test_misread_expression_is_logged(self):
        with self.assertLogs("quorate") as logged:
            self.client.add_schedule("quartz", "0 0 12 ? * 2", "work")
        self.assertIn("Quartz", logged.output[0])


class Gossip(Case):
    def test_siblings_are_merged_with_the_clock(self):
        client = self.client
        self.assertIsNone(client.gossip_get("cart/a"))
        old = client.gossip_put("cart/a", "bread").clock
        self.assertEqual(client.gossip_put("cart/a", "milk").siblings, 1)
        written = client.gossip_put("cart/a", b"\xff", clock=old)
        self.assertEqual(written, quorate.GossipWritten(2, None))
        entry = client.gossip_get("cart/a")
        self.assertCountEqual([value.data for value in entry.values], [b"milk", b"\xff"])
        client.gossip_put("cart/a", ["both"], clock=entry.clock, ttl=timedelta(hours=1))
        self.assertEqual([value.json() for value in client.gossip_get("cart/a").values], [["both"]])
        self.assertEqual(client.gossip_delete("cart/a", clock=entry.clock).siblings, 1)
        self.assertEqual(client.gossip_delete("cart/a").siblings, 0)
        keys = [f"page/{n:03}" for n in range(101)]
        writes = [{"key": key, "value": ""} for key in keys]
        client.request("POST", "/v1/gossip:batch", {"writes": writes}, namespace=self.namespace)
        self.assertEqual([entry.key for entry in client.gossip_keys("page/")], keys)

    def test_watch_catches_up_after_a_lost_connection(self):
        def step(changes):
            entry = next(changes)
            return entry.key, [value.text for value in entry.values]

        url, sockets = relay(self.enterContext(ExitStack()))
        client, watcher = (
            self.client,
            cluster.client(url=url, namespace=self.namespace, timeout=WAIT),
        )
        client.gossip_put("s/old", "0")
        self.assertEqual(step(client.gossip_watch("s/", initial=True)), ("s/old", ["0"]))
        changes = watcher.gossip_watch("s/")
        client.gossip_put("s/new", "1", lww=True)
        self.assertEqual(step(changes), ("s/new", ["1"]))
        for one in sockets:
            one.shutdown(socket.SHUT_RDWR)
        client.gossip_delete("s/new")
        client.gossip_put("s/old", "2", lww=True)
        self.assertEqual([step(changes), step(changes)], [("s/new", []), ("s/old", ["2"])])


class Swarms(Case):
    def test_leader_is_read_watched_and_called(self):
        client = self.client
        self.assertIsNone(client.swarm_leader("s"))
        self.assertRaises(NotFoundError, client.swarm, "s")
        leaders = client.watch_swarm_leader("s")
        self.assertIsNone(next(leaders))
        one = self.serve(lambda job: f"one {job.text}", "one", swarms=["s"])
        first = next(leaders)
        self.assertEqual((first.name, first), ("one", client.swarm_leader("s")))
        self.assertLess(abs(datetime.now(UTC) - first.since), timedelta(hours=1))
        self.serve(lambda job: f"two {job.text}", "two", swarms=["s"])
        swarm = client.swarm("s")
        self.assertEqual(([it.name for it in swarm.members], swarm.leader), (["one", "two"], first))
        self.assertEqual(client.call_leader("s", "a", timeout=WAIT).text, "one a")
        one.stop()
        second = next(filter(None, leaders))
        self.assertEqual(second.name, "two")
        self.assertGreater(second.token, first.token)
        self.assertEqual(client.call_leader("s", "b", timeout=WAIT).text, "two b")


class Streams(Case):
    def test_leaving_a_kept_stream_cancels_the_call(self):
        closed = threading.Semaphore(0)

        def endless(job):
            try:
                yield "first"
                job.wait_cancelled()
            finally:
                closed.release()

        self.serve(endless, concurrency=4)
        stream = self.client.stream("work", timeout=300)
        for chunk in stream:
            self.assertEqual(chunk, b"first")
            break
        self.assertTrue(closed.acquire(timeout=WAIT))
        self.assertRaisesRegex(QuorateError, "only once", list, stream)
        with self.client.stream("work", timeout=300) as stream:
            self.assertEqual(next(stream), b"first")
        self.assertTrue(closed.acquire(timeout=WAIT))

        async def read():
            async with cluster.async_client(namespace=self.namespace) as client:
                async with client.stream("work", timeout=300) as stream:
                    self.assertEqual(await anext(stream), b"first")
                self.assertTrue(await asyncio.to_thread(closed.acquire, timeout=WAIT))

        asyncio.run(read())

    def test_async_client_iterates(self):
        async def lines(job):
            yield {"n": job.json()}
            yield b"\xc3"

        async def use():
            async with cluster.async_client(namespace=self.namespace, timeout=WAIT) as client:
                changes = await client.gossip_watch()
                await client.gossip_put("a", "")
                self.assertEqual((await anext(changes)).key, "a")
                self.assertIsNone(await anext(await client.watch_swarm_leader("s")))
                submitted = await client.submit_many("work", [1, 2])
                self.assertEqual([task.id async for task in client.tasks()], submitted)
                followed = [chunk.text async for chunk in client.follow(submitted[1])]
                self.assertEqual("".join(followed), '{"n":2}\n\ufffd')
                streamed = [text async for text in client.stream("work", 3, timeout=WAIT).text()]
                self.assertEqual("".join(streamed), '{"n":3}\n\ufffd')

        self.serve(lines)
        asyncio.run(use())
