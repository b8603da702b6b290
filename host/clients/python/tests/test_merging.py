"""Merged submissions and reports, and the leader hint. The tests answer for the nodes."""

import asyncio
import json
import unittest
from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Any
from unittest import mock

from aiohttp import web
from waiting import WAIT

from quorate import (
    AsyncClient,
    ConflictError,
    QuorateError,
    TimedOutError,
    UnavailableError,
    _merger,
    _trace,
)
from quorate._config import resolve
from quorate._leader import LeaderHint
from quorate.testing import LocalCluster

STATUSES = {"invalid": 400, "forbidden": 403, "conflict": 409, "busy": 429, "unavailable": 503}
TRACE = "ab" * 16


def problem(kind: str) -> dict[str, Any]:
    return {"type": f"urn:quorate:problem:{kind}", "status": STATUSES[kind], "detail": kind}


def submitted(task: dict[str, Any]) -> dict[str, Any]:
    return {"id": task["idempotency_key"], "existed": False}


@dataclass
class Request:
    node: int
    http: web.BaseRequest
    body: Any
    response: asyncio.Future[web.StreamResponse]

    @property
    def keys(self) -> list[str]:
        return [task["idempotency_key"] for task in self.body["tasks"]]

    def answer(self, body: object, status: int = 200, leader: str | None = None) -> None:
        headers = {"Quorate-Leader": leader} if leader else {}
        text = None if body is None else json.dumps(body)
        self.response.set_result(web.Response(text=text, status=status, headers=headers))

    def accept(self, leader: str | None = None) -> None:
        if "tasks" in self.body:
            outcomes = [{"submitted": submitted(task)} for task in self.body["tasks"]]
            return self.answer({"tasks": outcomes}, leader=leader)
        self.answer(submitted(self.body), leader=leader)

    def refuse(self, kind: str) -> None:
        self.answer(problem(kind), STATUSES[kind])


class Case(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        self.enterContext(mock.patch.object(_merger, "_QUEUE_WAIT", WAIT))
        # A slow machine must not make the client abandon a request that a test holds.
        self.enterContext(mock.patch("aiohttp.helpers.TimeoutHandle.start", return_value=None))
        self.requests: asyncio.Queue[Request] = asyncio.Queue()
        self.urls = [await self.serve(node) for node in range(3)]
        client = AsyncClient(self.urls[:2], token="unchecked", timeout=WAIT)
        self.client = await self.enterAsyncContext(client)

    async def serve(self, node: int) -> str:
        loop = asyncio.get_running_loop()

        async def handle(http: web.BaseRequest) -> web.StreamResponse:
            body = json.loads(await http.read() or b"null")
            request = Request(node, http, body, loop.create_future())
            self.requests.put_nowait(request)
            return await request.response

        server = await loop.create_server(web.Server(handle), "127.0.0.1", 0)
        self.addCleanup(server.close)
        return f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"

    def next(self) -> Awaitable[Request]:
        return asyncio.wait_for(self.requests.get(), WAIT)

    def submit(self, key: str, input: str = "") -> asyncio.Task[str]:
        return asyncio.create_task(self.client.submit("work", input, key=key))

    async def batch(self, keys: str) -> tuple[Request, list[asyncio.Task[str]]]:
        first, *callers = [self.submit(key) for key in ["first", *keys]]
        (await self.next()).accept()
        await first
        return await self.next(), callers


class Submissions(Case):
    async def test_lone_submissions_and_a_queue_of_one_are_sent_singly(self) -> None:
        callers = [self.submit("a"), self.submit("b")]
        lone = await self.next()
        self.assertNotIn("trace", lone.body)
        lone.accept()
        (queued := await self.next()).accept()
        self.assertNotIn("tasks", queued.body)
        self.assertEqual(await asyncio.gather(*callers), ["a", "b"])
        self.assertEqual(self.client._merger._lanes, {})

    async def test_each_task_has_its_own_key_trace_and_outcome(self) -> None:
        batch, (a, b, c) = await self.batch("abc")
        traces = [task["trace"] for task in batch.body["tasks"]]
        self.assertEqual((batch.keys, len(set(traces))), (["a", "b", "c"], 3))
        problems = [{"problem": problem(kind)} for kind in ("conflict", "busy")]
        batch.answer({"tasks": [{"submitted": {"id": "a"}}, *problems]})
        (repeat := await self.next()).accept()
        self.assertEqual(repeat.body, batch.body["tasks"][2])
        self.assertEqual([await a, await c], ["a", "c"])
        with self.assertRaises(ConflictError) as caught:
            await b
        self.assertEqual(caught.exception.trace, traces[1])

    async def test_refused_batch_falls_back_to_single_requests(self) -> None:
        for body, status in [(problem("invalid"), 400), (problem("forbidden"), 403), ("big", 413)]:
            batch, (good, bad) = await self.batch("ab")
            batch.answer(body, status)
            singles = {it.body["idempotency_key"]: it for it in [await self.next() for _ in "ab"]}
            singles["a"].accept()
            singles["b"].refuse("invalid")
            self.assertEqual(await good, "a")
            with self.assertRaisesRegex(QuorateError, "invalid"):
                await bad

    async def test_stuck_request_does_not_hold_the_queue(self) -> None:
        self.enterContext(mock.patch.object(_merger, "_QUEUE_WAIT", 0.05))
        first = self.submit("first")
        stuck = await self.next()
        callers = asyncio.gather(self.submit("a"), self.submit("b"))
        (await self.next()).accept()
        self.assertEqual(await callers, ["a", "b"])
        stuck.accept()
        await first

    async def test_batches_are_bounded(self) -> None:
        for count, input, sizes in [(600, "", [1, 87, 512]), (16, "x" * 60_000, [1, 6, 9])]:
            callers = asyncio.gather(*(self.submit(str(n), input) for n in range(count)))
            seen = []
            for _ in sizes:
                (request := await self.next()).accept()
                seen.append(len(request.body.get("tasks", [request.body])))
            self.assertEqual(sorted(seen), sizes)
            self.assertEqual(await callers, [str(n) for n in range(count)])

    async def test_cancelled_callers_are_neither_sent_nor_repeated(self) -> None:
        first, a, b, c, d = map(self.submit, ["first", *"abcd"])
        await self.next()
        a.cancel()
        first.cancel()
        batch = await self.next()
        b.cancel()
        batch.refuse("unavailable")
        (repeat := await self.next()).accept()
        self.assertEqual([batch.keys, repeat.keys], [["b", "c", "d"], ["c", "d"]])
        self.assertEqual([await c, await d], ["c", "d"])

    async def test_batch_ends_with_its_last_caller(self) -> None:
        _, callers = await self.batch("ab")
        for caller in callers:
            caller.cancel()
        later = self.submit("c")
        (await self.next()).accept()
        self.assertEqual(await later, "c")

    async def test_caller_times_out_alone(self) -> None:
        callers = asyncio.gather(*map(self.submit, ["first", "a", "b"]))
        first = await self.next()
        self.client._http.timeout = 0.01
        with self.assertRaises(TimedOutError):
            await self.submit("late")
        first.accept()
        (batch := await self.next()).accept()
        self.assertEqual((batch.keys, await callers), (["a", "b"], ["first", "a", "b"]))

    async def test_task_that_may_have_been_stored_is_not_reported_as_busy(self) -> None:
        batch, (a, b) = await self.batch("ab")
        batch.answer({"tasks": [{"submitted": {"id": "a"}}, {"problem": problem("unavailable")}]})
        self.enterContext(mock.patch.object(self.client._http, "_fail_over", return_value=WAIT))
        (await self.next()).refuse("busy")
        await a
        with self.assertRaises(UnavailableError):
            await b

    async def test_callers_get_separate_errors_when_the_batch_gives_up(self) -> None:
        batch, callers = await self.batch("ab")
        self.enterContext(mock.patch.object(self.client._http, "_fail_over", return_value=WAIT))
        batch.refuse("unavailable")
        a, b = await asyncio.gather(*callers, return_exceptions=True)
        self.assertEqual([(type(it), it.status) for it in (a, b)], [(UnavailableError, 503)] * 2)
        self.assertIsNot(a, b)

    async def test_sampled_caller_is_sent_singly_and_others_keep_their_trace_id(self) -> None:
        with _trace.use_traceparent(f"00-{TRACE}-{TRACE[:16]}-00"):
            batch, callers = await self.batch("ab")
        self.assertNotIn("traceparent", batch.http.headers)
        self.assertEqual([task["trace"] for task in batch.body["tasks"]], [TRACE] * 2)
        with _trace.use_traceparent(parent := f"00-{TRACE}-{'cd' * 8}-01"):
            callers.append(self.submit("c"))
        (single := await self.next()).accept()
        self.assertEqual(single.http.headers["traceparent"], parent)
        batch.accept()
        await asyncio.gather(*callers)


class Leader(Case):
    async def node_of_submission(self, leader: str | None = None) -> int:
        caller = self.submit("a")
        (request := await self.next()).accept(leader)
        await caller
        return request.node

    async def test_only_submissions_follow_the_hint(self) -> None:
        self.assertEqual(await self.node_of_submission(self.urls[1] + "/"), 0)
        self.assertEqual(await self.node_of_submission(), 1)
        other = asyncio.create_task(self.client.remove("t1"))
        (request := await self.next()).answer(None, 204)
        await other
        self.assertEqual(request.node, 0)

    async def test_other_urls_are_ignored(self) -> None:
        for url in [self.urls[2], self.urls[1].replace("http", "https"), "http://[", None]:
            self.assertEqual(await self.node_of_submission(url), 0)

    async def test_failed_leader_is_forgotten(self) -> None:
        self.enterContext(mock.patch("quorate._leader._IGNORE_PERIOD", WAIT))
        await self.node_of_submission(self.urls[1])
        caller = self.submit("a")
        (hinted := await self.next()).refuse("unavailable")
        (repeat := await self.next()).accept(self.urls[1])
        await caller
        self.assertEqual([hinted.node, repeat.node, await self.node_of_submission()], [1, 0, 0])

    def test_hints_are_ignored_for_five_seconds(self) -> None:
        hint = LeaderHint(resolve("http://a,http://b", None, None, None, None))
        hint.forget(1, 100)
        for now, node in [(104.9, None), (105, 1)]:
            hint.learn("HTTP://B:80/", now)
            self.assertEqual(hint.node, node)

    def test_period_doubles_until_the_node_answers(self) -> None:
        hint = LeaderHint(resolve("http://a,http://b", None, None, None, None))
        start = 0
        for period in [5, 10, 20, 40, 80, 160, 320, 320, 5]:
            if period == 5:
                hint.on_success(1)
            hint.forget(1, start)
            hint.forget(1, start + 1)
            start += period
            for now, node in [(start - 0.1, None), (start, 1)]:
                hint.learn("http://b", now)
                self.assertEqual(hint.node, node)


class RealCluster(unittest.IsolatedAsyncioTestCase):
    async def test_concurrent_tasks_keep_their_outcomes(self) -> None:
        cluster = self.enterContext(LocalCluster(timeout=WAIT))
        client = await self.enterAsyncContext(cluster.async_client(timeout=WAIT))
        inputs = [("first", 0), ("same", 1), ("same", 1), ("same", 2), ("last", 3)]
        submissions = [client.submit("nobody", input, key=key) for key, input in inputs]
        _, one, again, other, _ = await asyncio.gather(*submissions, return_exceptions=True)
        self.assertEqual((again, type(other)), (one, ConflictError))

        worker, together = cluster.worker(concurrency=16), asyncio.Barrier(16)

        @worker.task
        async def invert(job: Any) -> float:
            await together.wait()
            return 1 / (job.json() - 8)

        ids = await asyncio.gather(*(client.submit("invert", n, attempts=1) for n in range(16)))
        with self.assertLogs("quorate", "WARNING"):
            cluster.start(worker)
            tasks = [await client.wait(id, timeout=WAIT) for id in ids]
        self.assertEqual(len({task.record["spec"]["trace"] for task in tasks}), 16)
        self.assertIn("ZeroDivisionError", tasks[8].error)
        for n in set(range(16)) - {8}:
            self.assertEqual((await client.result(ids[n])).json(), 1 / (n - 8))
