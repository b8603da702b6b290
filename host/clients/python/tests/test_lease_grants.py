"""Only the grant of a long lease takes an idempotency key."""

import unittest
from typing import Any
from unittest import mock

from aiohttp import ClientResponse, ServerDisconnectedError
from waiting import WAIT

from quorate import Stored
from quorate._transport import Transport
from quorate.testing import LocalCluster


class Grants(unittest.TestCase):
    def setUp(self) -> None:
        self.client = self.enterContext(LocalCluster(timeout=WAIT)).client(timeout=WAIT)

    def lose_first_grant(self) -> list[str]:
        """Returns a list that gets the lease whose answer is lost."""
        lost: list[str] = []
        send = Transport._open

        async def lossy(*request: Any) -> ClientResponse:
            response = await send(*request)
            if response.url.path == "/v1/leases" and not lost:
                lost.append((await response.json())["lease"])
                raise ServerDisconnectedError
            return response

        self.enterContext(mock.patch.object(Transport, "_open", lossy))
        return lost

    def test_leases_and_locks_take_no_idempotency_keys(self) -> None:
        self.client.set_quota("few", stored=Stored(idempotency_keys=5))
        for _ in range(10):
            with self.client.lease("a", ttl=60), self.client.lock("a/lock", ttl=60) as lock:
                self.assertFalse(lock.lost)

    def test_spare_lease_of_a_lost_answer_holds_nothing(self) -> None:
        lost = self.lose_first_grant()
        with self.client.lock("a/lock", ttl=60) as lock:
            self.assertNotEqual([lock.lease.id], lost)

        with self.client.lock("a/lock", ttl=60, timeout=WAIT) as successor:
            self.assertGreater(successor.token, lock.token)

    def test_long_lease_is_granted_once(self) -> None:
        lost = self.lose_first_grant()
        with self.client.lease("a", ttl=61) as lease:
            self.assertEqual([lease.id], lost)
