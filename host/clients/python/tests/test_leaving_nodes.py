"""A client leaves a draining node, and keeps to its time limits when no node answers."""

import asyncio
from unittest import mock

from aiohttp import web
from test_merging import Case, submitted
from waiting import WAIT

from quorate import TimedOutError


class Draining(Case):
    async def node_of_next(self, *, is_draining):
        caller = self.submit("a")
        request = await self.next()
        headers = {"quorate-draining": "1"} if is_draining else {}
        headers["quorate-leader"] = self.urls[0]
        request.response.set_result(web.json_response(submitted(request.body), headers=headers))
        await caller
        return request.node

    async def test_client_leaves_despite_the_leader_hint_and_stays_at_the_last_node(self):
        self.enterContext(mock.patch("quorate._leader._IGNORE_PERIOD", WAIT))
        self.enterContext(mock.patch("quorate._transport._AVOID_PERIOD", WAIT, create=True))
        states = (False, True, False, True, True, True)
        nodes = [await self.node_of_next(is_draining=one) for one in states]
        self.assertEqual(nodes, [0, 0, 1, 1, 1, 1])


class Silence(Case):
    async def test_timeout_covers_the_whole_operation(self):
        with self.assertRaises(TimedOutError):
            await asyncio.wait_for(self.client.lock("a", timeout=0).__aenter__(), WAIT)
