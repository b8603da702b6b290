"""Tests of the installed package against a real cluster. Run them with host/clients/test."""

import asyncio
import hashlib
import json
import os
import re
import subprocess
import sys
import tempfile
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from pathlib import Path
from signal import SIGKILL
from unittest import mock

import quorate
from quorate import AsyncClient, Client, QuorateError, TaskFailedError, TimedOutError
from quorate._transport import Transport

HERE = Path(__file__).parent
README = HERE.parents[3] / "README.md"
URLS = os.environ["QUORATE_URL"].split(",")
WAIT = 120
# A stalled machine can miss a short TTL, so a test that waits one out tries again with a longer one.
TTLS = (2, 8, 32)


def until(condition):
    deadline = time.monotonic() + WAIT
    while not (value := condition()):
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(0.05)
    return value


class Case(unittest.TestCase):
    def setUp(self):
        self.client = self.enterContext(Client(timeout=WAIT))
        self.name = self._testMethodName[5:45]

    def python(self, *arguments, **env):
        process = subprocess.Popen([sys.executable, *arguments], env=os.environ | env)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def worker(self, **options):
        return self.python(HERE / "worker.py", self.name, json.dumps(options))

    def submit(self, handler, input=None, **options):
        options.setdefault("heartbeat_timeout", WAIT)
        return self.client.submit(f"{self.name}.{handler}", input, **options)

    def result(self, id):
        return self.client.result(id, timeout=WAIT)

    def key(self, name):
        return until(lambda: self.client.get(f"{self.name}/{name}"))


class Clients(Case):
    def test_package_is_the_installed_one_and_typed(self):
        self.assertIn("site-packages", quorate.__file__)
        self.assertTrue(Path(quorate.__file__).with_name("py.typed").exists())
        public = {name for name in dir(AsyncClient) if not name.startswith("_")}
        self.assertLessEqual(public, set(vars(Client)))

    def test_settings_and_their_errors(self):
        def kind(**settings):
            with self.assertRaises(QuorateError) as raised:
                Client(timeout=WAIT, **settings).get("a/b")
            return raised.exception.kind

        self.assertEqual(kind(token="wrong"), "unauthorized")
        self.assertEqual(kind(url="ftp://127.0.0.1"), "config")
        self.assertEqual(kind(ca_cert=__file__), "config")
        with mock.patch.dict(os.environ, QUORATE_CA_CERT="", QUORATE_CONTEXT=str(HERE / "none")):
            self.assertEqual(kind(), "tls")
        self.client.put("settings/a", "1")
        self.assertIsNone(Client(namespace="other", timeout=WAIT).get("settings/a"))
        with mock.patch.dict(os.environ, QUORATE_URL="", QUORATE_TOKEN="", QUORATE_CA_CERT=""):
            self.assertEqual(Client(timeout=WAIT).get("settings/a").text, "1")
            # The context does not list this spelling of the first node, so it lends no token.
            other = URLS[0].replace("127.0.0.1", "localhost")
            ca_cert = Path(os.environ["HOME"], "n0/ca.pem")
            self.assertEqual(kind(url=other, ca_cert=ca_cert), "unauthorized")

    def test_keys_and_watches(self):
        client, changes = self.client, self.client.watch("kv/", prefix=True)
        odd = "kv/../é ?#%+"
        first = client.put(odd, b"\xff\x00", if_absent=True)
        self.assertEqual((client.get(odd).data, client.get(odd).modified), (b"\xff\x00", first))
        self.assertRaises(quorate.ConflictError, client.put, odd, "", if_absent=True)
        client.put(odd, {"n": 1}, if_version=1)
        self.assertEqual([entry.json() for entry in client.keys("kv/").entries], [{"n": 1}])
        self.assertEqual([client.delete(odd), client.delete(odd)], [True, False])
        seen = [next(changes) for _ in range(3)]
        self.assertEqual([one.entry and one.entry.version for one in seen], [1, 2, None])
        self.assertEqual(next(client.watch(odd, after=first)), seen[1])

        for batch in range(3):
            puts = [{"put": {"key": f"page/{batch}-{n}", "value": "x"}} for n in range(50)]
            self.assertTrue(client.txn([], puts)["held"])
        self.assertEqual(len(client.keys("page/").entries), 150)
        with client.lease("kv", ttl=WAIT) as lease:
            client.put("kv/leased", "", lease=lease)
            self.assertIsNotNone(client.get("kv/leased"))
        self.assertIsNone(client.get("kv/leased"))

    def test_locks_exclude_fence_and_notice_their_loss(self):
        client, tokens = self.client, []

        def increment(_):
            with client.lock("lock/a", ttl=WAIT) as lock:
                count = client.get("lock/count")
                client.put("lock/count", count.json() + 1 if count else 1)
                tokens.append(lock.token)

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(increment, range(8)))
        self.assertEqual(client.get("lock/count").json(), 8)
        self.assertEqual(tokens, sorted(set(tokens)))

        def is_held(timeout):
            try:
                with client.lock("lock/a", ttl=WAIT, timeout=timeout):
                    return False
            except TimedOutError:
                return True

        def outlasts(ttl):
            expired = quorate.NotFoundError, quorate.ConflictError
            has_noticed = False
            with suppress(*expired), client.lock("lock/a", ttl=ttl) as lock:
                if is_held(0) and is_held(ttl + 1) and not lock.lost:
                    client.request("DELETE", f"/v1/leases/{lock.lease.id}")
                    has_noticed = until(lambda: lock.lost)
            return has_noticed

        self.assertTrue(any(map(outlasts, TTLS)))

    def test_lock_waiter_keeps_its_place_between_requests(self):
        client, order = self.client, []

        def take(name):
            with client.lock("fair/a", ttl=WAIT):
                order.append(name)

        def waiting():
            return client.request("GET", "/v1/locks/fair/a")["waiting"]

        def shorten_first(transport, method, path, parse, body=None, **options):
            if path.startswith("/v1/locks/") and (not rounds or body["lease"] == rounds[0]):
                rounds.append(body["lease"])
                body = {**body, "wait_ms": 100}
            return send(transport, method, path, parse, body, **options)

        send, rounds = Transport.json, []
        with ThreadPoolExecutor(2) as pool, ExitStack() as held:
            held.enter_context(client.lock("fair/a", ttl=WAIT))
            held.enter_context(mock.patch.object(Transport, "json", shorten_first))
            waiters = [pool.submit(take, "first")]
            until(waiting)
            waiters.append(pool.submit(take, "second"))
            until(lambda: len(waiting()) == 2)
            seen = len(rounds)
            until(lambda: len(rounds) >= seen + 2)
        for waiter in waiters:
            waiter.result()
        self.assertEqual(order, ["first", "second"])

    def test_submit_options(self):
        def record(**options):
            return self.client.task(self.client.submit("nobody", **options)).record

        start, end = datetime(2100, 1, 1, tzinfo=UTC), datetime(2100, 1, 2, 3, 4, 5, 6).astimezone()
        limits = {"queue_timeout": 400, "start_timeout": 3, "run_timeout": 2.5}
        spec = record(
            queue="q",
            priority=0,
            not_before=start,
            deadline=end,
            attempts=7,
            backoff=60,
            fields={"retry": {"jitter_ppm": 0}, "retention_ms": 9},
            **limits,
        )["spec"]
        self.assertEqual((spec["queue"], spec["priority"], spec["retention_ms"]), ("q", 0, 9))
        times = [round(one.timestamp() * 1e6) for one in (start, end)]
        self.assertEqual([spec["not_before"], spec["deadline"]], times)
        retry = {"attempts_max": 7, "backoff_ms": 60_000, "backoff_max_ms": 60_000, "jitter_ppm": 0}
        self.assertEqual(spec["retry"], retry)
        self.assertEqual(spec["timeouts"], {"queue_ms": 400_000, "start_ms": 3000, "run_ms": 2500})
        delayed = record(delay=90, backoff_max=1, labels={"delayed": "a b"})
        self.assertEqual(delayed["spec"]["not_before"] - delayed["created"], 90_000_000)
        self.assertEqual(delayed["spec"]["retry"]["backoff_max_ms"], 1000)
        found = self.client.request("GET", "/v1/tasks?state=queued", label="delayed=a b")["tasks"]
        self.assertEqual([task["id"] for task in found], [delayed["id"]])


class Workers(Case):
    def test_readme_worker(self):
        readme = README.read_text().split("## Five-minute tour")[1]
        blocks = re.search(r"```python\n(.*?)```" + r".*?```sh\n(.*?)```" * 2, readme, re.DOTALL)
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (folder / "worker.py").write_text(blocks[1])
        # This environment has the wheel, and so stands in for the block's first line.
        install, commands = (blocks[2] + blocks[3]).split("\n", 1)
        self.assertIn("pip install ./host/clients/python", install)
        (folder / ".venv").symlink_to(sys.prefix)
        script = f"trap 'kill $! 2>/dev/null || true' EXIT\n{commands}wait $!"
        # As in the tour, the worker finds the cluster through the context file.
        env = {name: os.environ[name] for name in ("PATH", "XDG_STATE_HOME")}
        env["QUORATE_TIMEOUT"] = str(WAIT)
        output = subprocess.check_output(["sh", "-ec", script], cwd=folder, env=env, text=True)
        self.assertIn("HELLO", output)
        self.assertIn("AGAIN", output)

    def test_readme_workflow(self):
        source = re.search(r"```python\n(.*?)```", README.read_text(), re.DOTALL)[1]
        setup = (
            "from quorate import Cancelled, Worker\n"
            "worker = Worker()\n"
            "charge_card = lambda order, key: 'paid'\n"
            "ship = lambda order, key: 'shipped'\n"
            "refund = lambda key: 'refunded'\n"
        )
        self.python("-c", setup + source + "worker.run()", QUORATE_NAMESPACE="readme")

        client = self.enterContext(Client(namespace="readme", timeout=WAIT))
        for answer, result in [("yes", "shipped"), ("no", "refunded")]:
            order = client.submit("order", {"item": "book"})
            client.signal(order, "approval", answer)
            self.assertEqual(client.result(order, timeout=WAIT).text, result)

    def test_tasks_calls_and_broadcasts(self):
        client, echo = self.client, f"{self.name}.echo"
        waiting = self.submit("echo", "once", key="k")
        self.assertEqual(self.submit("echo", "once", key="k"), waiting)
        self.assertRaises(TimedOutError, client.result, waiting, timeout=0.1)
        self.assertRaises(TimedOutError, client.call, echo, timeout=0.1)
        self.assertRaises(quorate.NotFoundError, client.wait, "t00000000ffffffff")
        self.worker()
        for data in (b"", "é".encode(), b"\xff\x00", os.urandom(65537), os.urandom(900_000)):
            self.assertEqual(self.result(self.submit("echo", data)).data, data)
            self.assertEqual(client.call(echo, data, timeout=WAIT).data, data)
        gathered = client.broadcast(self.name, "all", capability=echo, replies=True, timeout=WAIT)
        self.assertEqual([reply.result.text for reply in gathered.replies], ["all"])
        sent = client.broadcast(self.name, "news", capability=echo, timeout=WAIT)
        self.assertEqual(sent.delivered, 1)
        until(lambda: self.key("heard").text == "news")

        async def many():
            async with AsyncClient(timeout=WAIT) as client, client.lock("many/a", ttl=WAIT) as lock:
                changes = await client.watch("many/key")
                await client.put("many/key", lock.token)
                self.assertEqual((await anext(changes)).entry.json(), lock.token)
                await changes.aclose()
                ids = await asyncio.gather(*(client.submit(echo, n) for n in range(50)))
                return await asyncio.gather(*(client.result(id, timeout=WAIT) for id in ids))

        self.assertEqual([result.json() for result in asyncio.run(many())], list(range(50)))

    def test_queues_calls_and_standbys(self):
        client, handler = self.client, f"{self.name}.name"
        unserved = self.submit("name", queue="other")
        self.worker(name="primary", queues=["own"], calls=False)
        self.assertEqual(self.result(self.submit("name", queue="own")).text, "primary")
        self.worker(name="standby", queues=["own"], standby_for="primary")

        def agents():
            listed = client.request("GET", "/v1/agents", capability=handler)["agents"]
            return {agent["spec"]["name"]: agent for agent in listed}

        standby = until(lambda: agents().get("standby"))
        self.assertEqual(standby["status"], "standby")
        self.assertRaises(TimedOutError, client.call, handler, timeout=0.3)
        client.request("POST", f"/v1/agents/{standby['id']}/promote")
        self.assertEqual(client.call(handler, timeout=WAIT).text, "standby")
        first = client.broadcast(self.name, capability=handler, first=1, timeout=WAIT)
        self.assertEqual([reply.result.text for reply in first.replies], ["standby"])
        self.assertEqual(client.task(unserved).attempts, 0)

    def test_failures(self):
        self.worker()
        retried = self.result(self.submit("fail", labels={"a": "b"}, backoff=0.01))
        self.assertEqual(retried.json(), {"attempt": 2, "labels": {"a": "b"}})
        for input, attempts, reason in (("permanent", 3, "bad input"), ("exit", 1, "SystemExit")):
            id = self.submit("fail", input, attempts=attempts)
            self.assertRaisesRegex(TaskFailedError, reason, self.result, id)
            self.assertEqual(self.client.task(id).attempts, 1)
        for input, reason in (("permanent", "bad input"), ("huge", "limit")):
            with self.assertRaisesRegex(QuorateError, reason) as raised:
                self.client.call(f"{self.name}.fail", input, timeout=WAIT)
            self.assertEqual(raised.exception.kind, "agent")

    def test_cancellation_reaches_handlers(self):
        self.worker()
        for handler in ("hold", "sleep"):
            id = self.submit(handler, handler)
            self.key(f"started/{handler}")
            self.client.cancel(id)
            self.key(f"cancelled/{handler}")
            self.assertRaisesRegex(TaskFailedError, "cancelled", self.result, id)

        async def abandon():
            async with AsyncClient(timeout=WAIT) as client:
                call = asyncio.create_task(client.call(f"{self.name}.hold", "call", timeout=300))
                await asyncio.to_thread(self.key, "started/call")
                call.cancel()

        asyncio.run(abandon())
        self.key("cancelled/call")

    def test_trace_continues_through_handlers(self):
        self.worker()
        self.python(HERE / "traced_worker.py", PYTHONPATH="otel")
        for capability in (f"{self.name}.nest", "traced"):
            trace = os.urandom(16).hex()
            with quorate.use_traceparent(f"00-{trace}-00000000000000aa-01"):
                id = self.client.submit(capability)
            seen = self.result(id).json()
            token = self.client.request("GET", f"/v1/tasks/{id}/why")["decisions"][-1]["token"]
            span = hashlib.sha256(f"{id}/{token}".encode()).hexdigest()[:16]
            self.assertEqual(seen["parent"], f"00-{trace}-{span}-01")
            self.assertEqual(self.client.task(seen["child"]).record["spec"]["trace"], trace)

        self.assertEqual(seen["tries"], [["step flaky", "ValueError: down"], ["step flaky", None]])

    # The name sorts last, because the cluster has one node less afterwards.
    def test_zz_killed_node_loses_nothing(self):
        # With two URLs, the worker starts at the node that is killed.
        worker, client = self.worker(url=URLS[:2]), self.client
        changes = client.watch("survivor/", prefix=True)
        client.put("survivor/before", "")
        self.assertEqual(next(changes).key, "survivor/before")
        ids = [self.submit("hold", str(n)) for n in range(12)]
        until(lambda: client.keys(f"{self.name}/started/").entries)
        with ThreadPoolExecutor(1) as pool, client.lock("survivor/lock", ttl=WAIT) as lock:
            awaited = pool.submit(self.result, ids[0])
            os.kill(int(os.environ["QUORATE_TEST_PIDS"].split(",")[0]), SIGKILL)
            client.put("survivor/after", "")
            client.put(f"{self.name}/go", "")
            self.assertEqual(awaited.result().text, "0")
            self.assertFalse(lock.lost)
        self.assertEqual([self.result(id).json() for id in ids], list(range(12)))
        self.assertEqual(next(changes).key, "survivor/after")
        self.assertEqual(Client().call(f"{self.name}.echo", "a", timeout=WAIT).text, "a")
        self.assertIsNone(worker.poll())
