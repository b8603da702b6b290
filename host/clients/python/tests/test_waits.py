"""Counts the requests of concurrent waits, and of `run`."""

import asyncio
import json
import unittest
from unittest import mock

from aiohttp import web
from spying import spy_on_requests
from test_merging import Case, Request, problem
from waiting import WAIT

from quorate import (
    NotFoundError,
    QuorateError,
    Task,
    TaskFailedError,
    TimedOutError,
    UnavailableError,
    _tasks,
    _wait_lanes,
)
from quorate.testing import LocalCluster

IDS = [f"t{number:016x}" for number in range(10_000)]


def record(id):
    return {"id": id, "state": "completed", "attempts": 1, "spec": {}, "result": {"text": id}}


def ended(id):
    return "task", {"id": id, "task": record(id)}


def failed(id, kind):
    return "failed", {"id": id, "problem": problem(kind)}


def encoded(*events: tuple[str, object]) -> str:
    return "".join(f"event: {name}\ndata: {json.dumps(data)}\n\n" for name, data in events)


def stream(request, *events):
    text = encoded(*events)
    request.response.set_result(web.Response(text=text, content_type="text/event-stream"))


class SharedWaits(Case):
    async def asyncSetUp(self):
        await super().asyncSetUp()
        self.enterContext(mock.patch("quorate._transport._STREAM_HEAD_WAIT", WAIT))
        self.enterContext(mock.patch.object(_wait_lanes, "_RETRY_PAUSE", 0))

    def result(self, id):
        return asyncio.create_task(self.client.result(id))

    async def complete(self):
        request = await self.next()
        stream(request, *map(ended, request.body["ids"]))
        return request

    async def test_ten_thousand_waits_take_one_request(self):
        # A busy machine can delay so large a response as a proxy that buffers would.
        self.enterContext(mock.patch.object(_wait_lanes, "_GREETING_WAIT", WAIT))
        callers = asyncio.gather(*map(self.result, IDS))
        self.assertEqual((await self.complete()).body, {"ids": IDS, "wait_ms": 30_000})
        self.assertEqual([result.text for result in await callers], IDS)

        await self.client.close()
        self.assertTrue(self.requests.empty())
        self.assertEqual(self.client._waits._lanes, {})

    async def test_waits_beyond_the_limit_take_another_request(self):
        self.enterContext(mock.patch.object(_wait_lanes, "_IDS_MAX", 3))
        callers = asyncio.gather(*map(self.result, IDS[:5]))
        sent = [(await self.complete()).body["ids"] for _ in range(2)]
        self.assertCountEqual(sent, [IDS[:3], IDS[3:5]])
        await callers

    async def test_staggered_waits_gather_in_one_long_request(self):
        callers, held = [], []
        for id in IDS[:14]:
            callers.append(self.result(id))
            held.append(await self.next())
        callers += map(self.result, IDS[14:100])

        stream(held[-1])
        self.assertEqual((short := await self.next()).body["wait_ms"], 10)
        self.assertCountEqual(short.body["ids"], IDS[13:100])

        stream(held[0])
        self.assertEqual((long := await self.complete()).body["wait_ms"], 30_000)
        self.assertCountEqual(long.body["ids"], IDS[:100])
        await asyncio.gather(*callers)

    async def test_each_task_has_its_own_outcome(self):
        good, forbidden, delayed = map(self.result, IDS[:3])
        events = ended(IDS[0]), failed(IDS[1], "forbidden"), failed(IDS[2], "unavailable")
        stream(await self.next(), *events)

        repeat = await self.complete()
        self.assertEqual((repeat.node, repeat.body["ids"]), (1, [IDS[2]]))
        self.assertEqual([(await good).text, (await delayed).text], [IDS[0], IDS[2]])
        with self.assertRaisesRegex(QuorateError, "forbidden"):
            await forbidden

    async def test_unreadable_task_fails_after_the_timeout(self):
        self.client._http.timeout = 0
        caller = self.result(IDS[0])
        stream(await self.next(), failed(IDS[0], "unavailable"))
        with self.assertRaises(UnavailableError):
            await caller

    async def test_next_node_gets_only_the_ids_that_are_still_awaited(self):
        answered, cancelled, twin, kept = map(self.result, [*IDS[:3], IDS[2]])
        request = await self.next()
        cancelled.cancel()
        twin.cancel()
        stream(request, ended(IDS[0]), ("problem", problem("unavailable")))

        repeat = await self.complete()
        self.assertEqual((repeat.node, repeat.body["ids"]), (1, [IDS[2]]))
        await asyncio.gather(answered, kept)

    async def test_request_ends_with_its_last_caller(self):
        caller = self.result(IDS[0])
        await self.next()
        [lanes] = self.client._waits._lanes.values()
        sending = lanes._requests[0].sending

        caller.cancel()
        await asyncio.wait([sending], timeout=WAIT)
        self.assertEqual(self.client._waits._lanes, {})

    async def test_other_spelling_of_an_id_joins_the_shared_request(self):
        caller = self.result(IDS[10].upper())
        (read := await self.next()).answer(record(IDS[10]) | {"state": "queued"})
        self.assertEqual(read.http.path, f"/v1/tasks/{IDS[10].upper()}")

        self.assertEqual((await self.complete()).body["ids"], [IDS[10]])
        self.assertEqual((await caller).text, IDS[10])

    async def test_refused_request_fails_each_of_its_waits(self):
        callers = [self.result(id) for id in IDS[:2]]
        (await self.next()).refuse("invalid")

        errors = await asyncio.gather(*callers, return_exceptions=True)
        self.assertEqual([error.kind for error in errors], ["invalid", "invalid"])

    async def test_held_submission_is_repeated_with_its_key(self):
        caller = asyncio.create_task(self.client.run("work"))
        timeout = {"type": "urn:quorate:problem:timeout", "status": 504, "detail": "no quorum"}
        (first := await self.next()).answer(timeout, 504)
        (repeat := await self.next()).answer({"id": IDS[0], "existed": True})
        self.assertEqual(repeat.body, first.body)

        await self.complete()
        self.assertEqual((await caller).text, IDS[0])


class BufferingProxy(Case):
    """The tests send the headers of a response ahead of its body."""

    def wait(self, *ids: str) -> list[asyncio.Task[Task]]:
        return [asyncio.create_task(self.client.wait(id)) for id in ids]

    async def send_headers(self) -> tuple[Request, web.StreamResponse]:
        request = await self.next()
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request.http)
        return request, response

    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.enterContext(mock.patch("quorate._transport._STREAM_HEAD_WAIT", WAIT))

    async def test_requests_are_short_while_a_proxy_is_known_to_buffer(self) -> None:
        first, second, third = self.wait(*IDS[:3])
        await self.send_headers()

        # The node is not at fault, so the client stays with it.
        short = await self.next()
        self.assertEqual((short.node, short.body), (0, {"ids": IDS[:3], "wait_ms": 250}))
        stream(short, ended(IDS[0]))
        await first

        short = await self.next()
        self.assertEqual(short.body, {"ids": IDS[1:3], "wait_ms": 250})
        stream(short, ended(IDS[1]))
        await second

        lone = await self.next()
        self.assertEqual(lone.body, {"ids": [IDS[2]], "wait_ms": 20_000})
        stream(lone, ended(IDS[2]))
        await third

    async def test_long_requests_are_tried_again_later(self) -> None:
        self.enterContext(mock.patch.object(_wait_lanes, "_BUFFERED_PERIOD", 0))
        callers = self.wait(*IDS[:2])
        await self.send_headers()

        trial = await self.next()
        self.assertEqual(trial.body["wait_ms"], 30_000)
        stream(trial, *map(ended, IDS[:2]))
        await asyncio.gather(*callers)

    async def test_greeting_keeps_the_requests_long(self) -> None:
        self.enterContext(mock.patch.object(_wait_lanes, "_GREETING_WAIT", 0))
        first, *others = self.wait(*IDS[:3])
        request, response = await self.send_headers()
        await response.write(f":\n\n{encoded(ended(IDS[0]))}".encode())
        await first
        request.response.set_result(response)

        repeat = await self.next()
        self.assertEqual(repeat.body, {"ids": IDS[1:3], "wait_ms": 30_000})
        stream(repeat, *map(ended, IDS[1:3]))
        await asyncio.gather(*others)


class RealCluster(unittest.IsolatedAsyncioTestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(LocalCluster(timeout=WAIT))

    async def asyncSetUp(self):
        asyncio.get_running_loop().set_debug(False)
        self.client = await self.enterAsyncContext(self.cluster.async_client(timeout=WAIT))
        self.sent = spy_on_requests(self)

    async def test_short_run_takes_one_request(self):
        self.enterContext(mock.patch.object(_tasks, "_SUBMISSION_HOLD", 60))
        self.assertEqual((await self.client.run("echo", "hello")).text, "hello")
        self.assertEqual([one.path for one in self.sent], ["/v1/tasks"])

    async def test_run_with_the_same_key_awaits_the_same_task(self):
        with self.assertRaisesRegex(TimedOutError, "has not ended after 0.01 s"):
            await self.client.run("absent", key="again", timeout=0.01)
        self.assertEqual(await self.client.cancel_all(capability="absent"), 1)
        with self.assertRaises(TaskFailedError):
            await self.client.run("absent", key="again", timeout=WAIT)

    async def test_waits_share_a_request_with_bad_ids_among_them(self):
        ids = await self.client.submit_many("nobody", range(100))
        waits = map(self.client.wait, [*ids, IDS[-1], "malformed"])
        callers = asyncio.gather(*waits, return_exceptions=True)
        await self.client.cancel_all(capability="nobody")

        *tasks, missing, malformed = await callers
        self.assertEqual([(it.id, it.state) for it in tasks], [(id, "cancelled") for id in ids])
        self.assertIsInstance(missing, NotFoundError)
        self.assertEqual(malformed.kind, "invalid")
        others = ["/v1/tasks", "/v1/tasks:cancel", "/v1/tasks/malformed"]
        waited = [one.path for one in self.sent if one.path not in others]
        self.assertEqual(waited, ["/v1/tasks:wait"])
