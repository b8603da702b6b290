"""Key writes carry numbers instead of idempotency keys, once a node has offered that."""

import asyncio
import copy
import time
import unittest
from unittest import mock

from aiohttp import web
from test_merging import Case
from waiting import WAIT

from quorate import ConflictError, Stored, _numbering
from quorate._transport import Transport
from quorate.testing import LocalCluster

WRITTEN = {"put": {"revision": "1"}, "held": True, "results": []}


class Numbers(Case):
    def put(self):
        return asyncio.create_task(self.client.put("a/b", ""))

    async def finish(self, caller, *, offers=True):
        """Returns the client, number and oldest number of the write, or `None` if it has a key."""
        request = await self.next()
        headers = {"Quorate-Sequence": "1"} if offers else {}
        request.response.set_result(web.json_response(WRITTEN, headers=headers))
        await caller

        sequence = request.http.query.get("sequence")
        self.assertEqual("Idempotency-Key" in request.http.headers, sequence is None)
        return sequence and sequence.split(".")

    async def test_numbers_start_after_the_offer(self):
        self.assertIsNone(await self.finish(self.put(), offers=False))
        self.assertIsNone(await self.finish(self.put()))
        self.assertEqual((await self.finish(self.put()))[1:], ["1", "1"])

    async def test_write_is_acknowledged_only_after_its_call_has_ended(self):
        await self.finish(self.put())
        held = self.put()
        await self.next()
        client, *numbers = await self.finish(self.put())
        self.assertEqual(numbers, ["2", "1"])

        held.cancel()
        await asyncio.wait([held])
        self.assertEqual(await self.finish(self.put()), [client, "3", "3"])

    async def test_full_window_starts_another_sequence(self):
        self.enterContext(mock.patch.object(_numbering, "_WINDOW", 2))
        await self.finish(self.put())
        held = self.put()
        request = await self.next()
        last, first = [await self.finish(self.put()) for _ in range(2)]
        self.assertEqual([last[1:], first[1:]], [["2", "1"], ["1", "1"]])
        self.assertNotEqual(last[0], first[0])

        request.refuse("unavailable")
        self.assertEqual(await self.finish(held), [last[0], "1", "1"])

    async def test_sequence_ends_with_a_fork_or_a_pause(self):
        await self.finish(self.put())
        clients = {(await self.finish(self.put()))[0]}
        for event in (mock.patch("os.getpid"), mock.patch.object(_numbering, "_IDLE_MAX", 0)):
            with event:
                self.assertIsNone(await self.finish(self.put()))
            clients.add((await self.finish(self.put()))[0])
        self.assertEqual(len(clients), 3)

    async def test_resumed_snapshot_starts_another_sequence(self):
        await self.finish(self.put())
        with mock.patch("time.time", return_value=time.time() + 30):
            self.assertIsNone(await self.finish(self.put()))

    async def test_conflict_after_an_uncertain_attempt_is_not_repeated(self):
        await self.finish(self.put())
        put = self.put()
        (await self.next()).refuse("unavailable")
        (await self.next()).refuse("conflict")
        with self.assertRaises(ConflictError):
            await put
        self.assertIsNone(await self.finish(self.put()))

    async def test_range_delete_keeps_its_key(self):
        await self.finish(self.put())
        txn = self.client.txn([], [], [{"delete-range": {"prefix": "a/"}}])
        self.assertIsNone(await self.finish(asyncio.create_task(txn)))


class RealCluster(unittest.TestCase):
    def test_clones_that_share_their_numbers_both_write(self):
        cluster = self.enterContext(LocalCluster(timeout=WAIT))
        self.enterContext(mock.patch("aiohttp.helpers.TimeoutHandle.start", return_value=None))
        original, clone = (cluster.client(timeout=WAIT) for _ in range(2))
        original.put("a/first", "")

        for lead in (1, 3):
            sequences = original._client._numbering._sequences.items()
            clone._client._numbering._sequences = {loop: copy.copy(it) for loop, it in sequences}
            for _ in range(lead):
                original.put("a/counted", "original")
            clone.put("a/counted", "clone")
        self.assertEqual(original.get("a/counted").version, 6)

    def test_writes_take_no_keys_and_apply_once(self):
        client = self.enterContext(LocalCluster(timeout=WAIT)).client(timeout=WAIT)
        client.set_quota("few", stored=Stored(idempotency_keys=5))
        send = Transport._open

        async def twice(*request):
            await (await send(*request)).read()
            return await send(*request)

        self.enterContext(mock.patch.object(Transport, "_open", twice))
        for _ in range(10):
            client.put("a/counted", "")
            client.txn([], [{"put": {"key": "a/brief", "value": "x"}}])
            self.assertTrue(client.delete("a/brief"))
        self.assertEqual(client.get("a/counted").version, 10)
