"""Time limits during an outage, and a burst that fills a session's queue."""

import socket
import time
import unittest
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from waiting import WAIT

from quorate import Client, QuorateError
from quorate.testing import LocalCluster

TIMEOUT = 2
# Far below the 30 seconds for which a client retries one request.
SECONDS_MAX = 8
TASK = "t0000000000000001"


class Outages(unittest.TestCase):
    def setUp(self):
        self.node = self.enterContext(socket.socket())
        self.node.bind(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self.node.getsockname()[1]}"

    def seconds_to_fail(self, operation):
        started = time.monotonic()
        self.assertRaises(QuorateError, operation)
        return time.monotonic() - started

    def check(self, **operations):
        client = self.enterContext(Client(self.url))
        operations |= {
            "lock": lambda: client.lock("a", timeout=TIMEOUT).__enter__(),
            "result": lambda: client.result(TASK, timeout=TIMEOUT),
            "call": lambda: client.call("a", timeout=TIMEOUT),
            "stream": lambda: list(client.stream("a", timeout=TIMEOUT)),
            "broadcast": lambda: client.broadcast("a", timeout=TIMEOUT),
        }
        with ThreadPoolExecutor(len(operations)) as pool:
            took = zip(operations, pool.map(self.seconds_to_fail, operations.values()), strict=True)
        self.assertEqual({name: it for name, it in took if it > SECONDS_MAX}, {})

    def test_node_is_down(self):
        client = self.enterContext(Client(self.url))
        impatient = self.enterContext(Client(self.url, timeout=TIMEOUT))
        self.check(
            large_submit=lambda: impatient.submit("a", bytes(100_000)),
            run=lambda: client.run("a", timeout=TIMEOUT),
            large_run=lambda: client.run("a", bytes(100_000), timeout=TIMEOUT),
        )

    def test_node_is_silent(self):
        self.node.listen()
        self.check()

    def test_run_gives_up_on_a_silent_node(self):
        self.node.listen()
        client = self.enterContext(Client(self.url, timeout=60))

        # Only ten seconds of silence tell a stalled node from one that is storing the input.
        for input in (b"", bytes(100_000)):
            took = self.seconds_to_fail(partial(client.run, "a", input, timeout=TIMEOUT))
            self.assertLess(took, 10 + SECONDS_MAX)


class Bursts(unittest.TestCase):
    def test_hundred_tasks_send_hundred_messages_to_one_session(self):
        cluster = self.enterContext(LocalCluster(timeout=WAIT))
        client = cluster.client(timeout=WAIT)
        worker = cluster.worker(concurrency=8)
        received = defaultdict(list)

        @worker.task
        async def sender(job):
            for number in range(100):
                await job.send(f"send/{number}", "inbox", "one", [job.id, number])

        @worker.session
        async def inbox(job, message):
            if message:
                received[message[0]].append(message[1])

        ids = client.submit_many("sender", range(100), attempts=1, heartbeat_timeout=WAIT)
        cluster.start(worker)
        for id in ids:
            client.result(id, timeout=5 * WAIT)

        last = cluster.client(timeout=5 * WAIT).session("inbox", "one").send()
        client.result(last, timeout=5 * WAIT)
        self.assertEqual(received, {id: list(range(100)) for id in ids})
