"""Problems and fields in the responses of a node, which a local server stands in for."""

import json
import unittest

from aiohttp import web
from aiohttp.test_utils import TestServer
from waiting import WAIT

from quorate import AsyncClient, ConflictError, QuorateError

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
