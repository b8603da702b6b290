"""Problems and fields in the responses of a node, which a local server stands in for."""

import asyncio
import json
import unittest

from aiohttp import web
from aiohttp.test_utils import TestServer
from waiting import WAIT

from quorate import AsyncClient, ConflictError, QuorateError, Worker

CONFLICT = {"type": "urn:quorate:problem:conflict", "status": 409, "detail": "no"}
REFINED = CONFLICT | {"code": "condition-failed"}
TASK = "t0000000000000001"


class Case(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        self.requests = []
        app = web.Application()
        app.router.add_route("*", "/{path:.*}", self.record)
        server = await self.enterAsyncContext(TestServer(app))
        self.url = str(server.make_url(""))
        self.client = await self.enterAsyncContext(AsyncClient(self.url, timeout=WAIT))

    async def record(self, request):
        await request.read()
        self.requests.append(request)
        return await self.answer(request)


class Errors(Case):
    async def answer(self, request):
        if request.path == "/v1/tasks:wait":
            event = f"event: problem\ndata: {json.dumps(self.problem)}\n\n"
            return web.Response(text=event, content_type="text/event-stream")
        if request.path == "/v1/tasks":
            return web.json_response({"tasks": [{"problem": self.problem}]})
        return web.json_response(self.problem, status=409)

    async def test_advice_is_given_once(self):
        for detail in ("no", "no; wait"):
            self.problem = CONFLICT | {"detail": detail, "next": "wait"}
            with self.assertRaisesRegex(ConflictError, "^no; wait$"):
                await self.client.task(TASK)

    async def test_code_is_the_problems_or_else_its_kind(self):
        client = self.client
        for self.problem, code in ((REFINED, "condition-failed"), (CONFLICT, "conflict")):
            for request in (client.task(TASK), client.wait(TASK), client.submit_many("a", [1])):
                with self.assertRaises(QuorateError) as raised:
                    await request
                self.assertEqual((raised.exception.kind, raised.exception.code), ("conflict", code))

        versions = {request.headers.get("quorate-api-version") for request in self.requests}
        self.assertEqual(versions, {"2"})

    def test_subclass_keeps_its_own_code(self):
        class Numbered(ConflictError):
            code = 7

        self.assertEqual(Numbered("no", "conflict").code, 7)


class Listings(Case):
    async def answer(self, request):
        return web.json_response({"tasks": []})

    async def test_waiting_is_sent_only_if_it_is_given(self):
        for waiting in (True, False, None):
            self.assertEqual([task async for task in self.client.tasks(waiting=waiting)], [])

        sent = [request.query.get("waiting") for request in self.requests]
        self.assertEqual(sent, ["true", "false", None])
        self.assertRaisesRegex(QuorateError, "`waiting` must be", self.client.tasks, waiting="no")


class Fields(Case):
    async def answer(self, request):
        if request.path == "/v1/agents":
            return web.json_response({"id": 1, "incarnation": 1})
        if request.path.endswith("/exchange"):
            # The worker merges reports that coincide.
            if reports := (await request.json()).get("results"):
                for report in reports:
                    self.results.put_nowait(report["result"])
                return web.json_response({"results": [{"accepted": True} for _ in reports]})
            await asyncio.sleep(0.05)
            leases, self.grants = self.grants, []
            return web.json_response({"leases": leases, "calls": [], "cancelled": []})
        if request.path.endswith("/complete"):
            self.results.put_nowait((await request.json())["result"])
        return web.Response(status=204)

    async def test_job_has_its_fairness_key_also_in_a_child_process(self):
        spec = {"input": {"text": ""}, "content_type": ""}
        self.grants = [
            {
                "lease": {"task": name, "token": 1, "term_ms": 600_000, "attempt": 1},
                "spec": spec | {"capabilities": [name], "fairness_key": "key"},
            }
            for name in ("thread", "process")
        ]
        self.results = asyncio.Queue()
        worker = Worker(url=self.url, concurrency=2)
        worker.task("thread")(lambda job: job.fairness_key)
        worker.task("process", process=True)(lambda job: job.fairness_key)

        serving = asyncio.create_task(worker.serve(handle_signals=False))
        results = [await asyncio.wait_for(self.results.get(), WAIT) for _ in range(2)]
        worker.stop()
        await serving
        self.assertEqual(results, [{"base64": "a2V5"}] * 2)
