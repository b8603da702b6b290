"""A caller's time limit ends the retries of a request, and nothing else."""

import asyncio
import unittest
from unittest import mock

import test_workflows
from test_workflows import cluster

from quorate import TimedOutError, UnavailableError
from quorate._transport import Transport


def setUpModule():
    unittest.enterModuleContext(cluster)


class TimeLimits(test_workflows.Case):
    def setUp(self):
        super().setUp()
        self.enterContext(mock.patch("quorate._deadline._REQUEST_MIN", 0))

    def test_slow_submission_is_not_cancelled(self):
        send = Transport._open

        async def slow(*request):
            await asyncio.sleep(0.2)
            return await send(*request)

        with mock.patch.object(Transport, "_open", slow), self.assertRaises(TimedOutError):
            self.client.run("nobody", timeout=0)
        self.assertEqual(len(list(self.client.tasks(capability="nobody"))), 1)

    def test_unconfirmed_submission_is_no_timeout(self):
        silence = mock.patch.object(Transport, "_open", side_effect=TimeoutError)
        with silence, self.assertRaises(UnavailableError):
            self.client.run("nobody", timeout=0)

    def test_transfer_outlasts_the_timeout_of_its_client(self):
        send = Transport._open
        outages = [ConnectionRefusedError()] * 3

        def recovering(*request):
            if outages:
                raise outages.pop()
            return send(*request)

        with mock.patch.object(Transport, "_open", recovering):
            cluster.client(timeout=0.01).put_blob(b"a")
