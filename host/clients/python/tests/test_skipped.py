"""A listing or a tree that a node could not complete."""

import unittest

from aiohttp import web
from aiohttp.test_utils import TestServer

from quorate import AsyncClient


async def partial(_request: web.Request) -> web.Response:
    headers = {"Quorate-Warning": "skipped 2 completed tasks"}
    return web.json_response({"tasks": [], "truncated": False}, headers=headers)


class Skipped(unittest.IsolatedAsyncioTestCase):
    async def test_listing_and_tree_log_the_skipped_tasks(self) -> None:
        app = web.Application()
        app.router.add_get("/v1/tasks{rest:.*}", partial)

        async with TestServer(app) as server, AsyncClient(str(server.make_url(""))) as client:
            with self.assertLogs("quorate", "WARNING") as logged:
                self.assertEqual([task async for task in client.tasks()], [])
                await client.tree("t0-1")

        messages = [record.getMessage() for record in logged.records]
        self.assertEqual(messages, ["skipped 2 completed tasks"] * 2)
