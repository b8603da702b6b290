"""The inputs of routing policies: workers' labels, weights and metrics, and work's keys and costs."""

import asyncio
import hashlib
import math
import os
import threading
import unittest
from contextlib import asynccontextmanager, closing
from unittest.mock import patch

from aiohttp import ClientSession, web
from aiohttp.test_utils import TestServer
from relay import Relay, problem
from waiting import WAIT, until

from quorate import GraphTask, QuorateError, Worker
from quorate.testing import LocalCluster

cluster = LocalCluster(timeout=WAIT)


def setUpModule():
    unittest.enterModuleContext(cluster)
    unittest.enterModuleContext(patch("quorate._metrics._PERIOD", 0.05))


def hashed(key):
    return int.from_bytes(hashlib.sha256(key.encode()).digest()[:8])


class Case(unittest.IsolatedAsyncioTestCase):
    def setUp(self):
        self.namespace = f"n{os.urandom(6).hex()}"
        self.client = cluster.client(namespace=self.namespace, timeout=WAIT)

    def worker(self, **options):
        worker = cluster.worker(namespace=self.namespace, drain_timeout=0, **options)
        worker.task("work")(lambda job: "done")
        return worker

    def start(self, worker):
        cluster.start(worker)
        self.addCleanup(worker.stop)
        return worker

    def reported(self, metrics):
        return until(lambda: [it for it in self.client.agents() if it.metrics == metrics])[0]

    def assert_serves(self):
        self.assertEqual(self.client.result(self.client.submit("work")).text, "done")

    @asynccontextmanager
    async def serving(self, worker):
        running = asyncio.create_task(worker.serve(handle_signals=False))
        try:
            yield
        finally:
            worker.stop()
            await running

    async def proxy(self, intercept):
        """Returns a proxy for the node, and its URL. `intercept` may return a response."""
        session = await self.enterAsyncContext(ClientSession())

        async def forward(request):
            body = await request.read()
            if (response := await intercept(request)) is not None:
                return response

            headers = {name: it for name, it in request.headers.items() if name != "Host"}
            url = cluster.url + request.path_qs
            async with session.request(request.method, url, data=body, headers=headers) as answer:
                data = await answer.read()
                return web.Response(status=answer.status, body=data, headers=answer.headers)

        app = web.Application()
        app.router.add_route("*", "/{path:.*}", forward)
        server = await self.enterAsyncContext(TestServer(app))
        return server, str(server.make_url(""))


class Workers(Case):
    def test_labels_weight_and_metrics_outlive_a_registration(self):
        worker = self.worker(labels={"zone": "a"}, weight=3)
        worker.report_metrics({"queue": 0, "nan": math.nan, "low": -math.inf, "huge": 10**400})
        self.start(worker)

        first = self.reported({"queue": 0, "nan": None, "low": None, "huge": None})
        self.assertEqual((first.name, first.labels, first.weight), (worker.name, {"zone": "a"}, 3))
        self.assertIsNotNone(first.metrics_age)
        self.assertEqual(self.client.agents(capability="other"), [])

        with self.assertLogs("quorate", "WARNING"):
            incarnation = first.record["incarnation"]
            self.client.request("DELETE", f"/v1/agents/{first.id}", incarnation=incarnation)
            worker.report_metrics({"queue": 2.5})
            second = self.reported({"queue": 2.5})
        self.assertNotEqual((second.id, second.record["incarnation"]), (first.id, incarnation))
        self.assertEqual((second.labels, second.weight), ({"zone": "a"}, 3))

    def test_blocked_callback_does_not_hold_up_tasks(self):
        entered, released = threading.Event(), threading.Event()

        def metrics():
            entered.set()
            released.wait(WAIT)
            return {"queue": 1}

        self.start(self.worker(metrics=metrics))
        self.assertTrue(entered.wait(WAIT))
        self.assert_serves()
        self.assertEqual(self.client.agents()[0].metrics, {})

        released.set()
        self.reported({"queue": 1})

    async def test_failing_callback_is_logged_once_and_reports_nothing(self):
        loop = asyncio.get_running_loop()
        outcomes = [{"n": 1}, *[OSError("no GPU"), SystemExit(1), {"a b": 1}] * 2]

        async def metrics():
            self.assertIs(asyncio.get_running_loop(), loop)
            outcome = outcomes.pop(0) if outcomes else {"n": 2}
            if isinstance(outcome, BaseException):
                raise outcome
            return outcome

        relay = self.enterContext(closing(Relay(cluster.url)))
        with self.assertLogs("quorate", "WARNING") as logs:
            async with self.serving(self.worker(metrics=metrics, url=relay.url)):
                await asyncio.to_thread(self.reported, {"n": 2})

        self.assertFalse([one for one in relay.requests if b"a b" in one])
        failures = [line for line in logs.output if "the metrics callback failed" in line]
        self.assertEqual(len(failures), 3)
        for line, cause in zip(failures, ["no GPU", "SystemExit", "'a b'"], strict=True):
            self.assertIn(cause, line)

    async def test_refusal_is_logged_once(self):
        refusals = [problem("invalid", 400, "bad metrics")] * 3
        relay = self.enterContext(closing(Relay(cluster.url)))
        relay.rule = lambda request: refusals.pop() if refusals and b"Metrics" in request else None

        with self.assertLogs("quorate", "WARNING") as logs:
            async with self.serving(self.worker(metrics=lambda: {"n": 1}, url=relay.url)):
                await asyncio.to_thread(self.reported, {"n": 1})
                await asyncio.to_thread(self.assert_serves)

        self.assertEqual(sum("bad metrics" in line for line in logs.output), 1)

    def test_bad_settings_fail_at_once(self):
        for options, message in [
            ({"labels": ["zone=a"]}, "`labels` must be a mapping"),
            ({"labels": {"zone": 1}}, "`labels` must be a mapping"),
            ({"labels": {"my zone": "a"}}, "`labels` must be named .* 'my zone'"),
            ({"labels": {"zone": "é" * 513}}, "at most 1024 bytes"),
            ({"labels": {"zone": "a\n"}}, "control characters"),
            ({"labels": {f"l{n}": "" for n in range(33)}}, "too many labels: 33"),
            *[({"weight": it}, "`weight` must be") for it in (-1, 1_000_001, 0.5, True, "2")],
            ({"metrics": {"queue": 1}}, "`metrics` must be a function"),
        ]:
            self.assertRaisesRegex(QuorateError, message, Worker, **options)

        for metrics, message in [
            (None, "`metrics` must be a mapping"),
            ({"x" * 49: 1}, "`metrics` must be named"),
            ({"queue\n": 1}, "`metrics` must be named"),
            ({"queue": "1"}, "must be a number"),
            ({f"m{n}": n for n in range(17)}, "too many metrics: 17"),
        ]:
            self.assertRaisesRegex(QuorateError, message, Worker().report_metrics, metrics)
        self.assertRaisesRegex(QuorateError, "callback", Worker(metrics=dict).report_metrics, {})


class Work(Case):
    def inputs(self, key):
        """The cost and the labels that the balancer saw with a routing key."""
        path = "/v1/policies/balancer/decisions"
        seen = [it["inputs"] for it in self.client.request("GET", path)["decisions"]]
        inputs = next(it for it in seen if it.get("key") == hashed(key))
        labels = inputs.get("labels", {})
        return inputs.get("cost"), {name: labels[name] for name in labels if "." not in name}

    def test_balancer_sees_the_inputs_of_calls(self):
        self.start(self.worker())
        labels = {"tier": "gold & more=é", "empty": ""}

        self.client.call("work", routing_key="call", cost=7, labels=labels, timeout=WAIT)
        list(self.client.stream("work", routing_key="stream", cost=0, labels=labels, timeout=WAIT))
        self.client.call("work", key="short", timeout=WAIT)

        self.assertEqual(self.inputs("call"), (7, labels))
        self.assertEqual(self.inputs("stream"), (0, labels))
        self.assertEqual(self.inputs("short"), (None, {}))

    def test_balancer_sees_the_inputs_of_tasks(self):
        client, worker = self.client, self.worker()

        @worker.task
        async def parent(job):
            await job.spawn("child", "work", routing_key="child", cost=4)

        self.start(worker)
        graph = {"a": GraphTask("work", routing_key="graph", cost=3)}
        for id in [
            client.submit("work", routing_key="one", cost=1, labels={"tier": "gold"}),
            *client.submit_many("work", [1], routing_key="many", cost=2),
            *client.submit_graph(graph).values(),
            client.submit("parent"),
        ]:
            client.result(id)

        self.assertEqual(self.inputs("one"), (1, {"tier": "gold"}))
        self.assertEqual([self.inputs(key)[0] for key in ("many", "graph", "child")], [2, 3, 4])

        added = client.add_schedule("a", "@daily", "work", paused=True, routing_key="k", cost=5)
        stored = {"quorate.routing-key": "k", "quorate.cost": "5"}
        self.assertEqual(added.record["task"]["labels"], stored)

    async def test_unset_options_are_not_sent(self):
        sent = []

        async def record(request):
            sent.append(request.query_string + await request.text())

        _, url = await self.proxy(record)
        self.start(self.worker())
        async with cluster.async_client(url=url, namespace=self.namespace) as client:
            await client.submit("work", routing_key=None, cost=None)
            await client.call("work", labels={}, timeout=WAIT)

        self.assertGreaterEqual(len(sent), 2)
        self.assertNotRegex("".join(sent), "routing_key|cost|label|key=")

    def test_bad_options_are_named(self):
        call, submit = self.client.call, self.client.submit
        for method, options, message in [
            (call, {"key": "a", "routing_key": "b"}, "the same option"),
            (call, {"labels": {"a=b": "c"}}, "no `=`"),
            (call, {"cost": 2**32}, "`cost` must be"),
            (submit, {"cost": 1.5}, "`cost` must be"),
            (submit, {"routing_key": ""}, "`routing_key` must be"),
        ]:
            self.assertRaisesRegex(QuorateError, message, method, "work", **options)
