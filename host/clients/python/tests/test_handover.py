"""Work that passes between the handlers' loop and the loop that talks to the cluster."""

import asyncio
import threading
import unittest
from functools import partial
from unittest import mock

from quorate import _handover, _loops
from quorate._stalls import Stalls

TIMEOUT = 30


class HandoverTest(unittest.TestCase):
    def setUp(self):
        self.other = asyncio.new_event_loop()
        thread = threading.Thread(target=self.other.run_forever)
        thread.start()
        self.addCleanup(self.other.close)
        self.addCleanup(thread.join)
        self.addCleanup(self.other.call_soon_threadsafe, self.other.stop)

    def count_wake_ups(self, debug):
        self.other.set_debug(debug)
        arrived = []

        async def send():
            done = _loops.promise()
            with _handover.between(asyncio.get_running_loop(), self.other):
                for number in range(99):
                    _handover.call_soon(self.other, partial(arrived.append, number))
                _handover.call_soon(self.other, partial(done.set_result, None))
                await asyncio.wait_for(_handover.result(done), TIMEOUT)

        wake = self.other.call_soon_threadsafe
        with mock.patch.object(self.other, "call_soon_threadsafe", wraps=wake) as spy:
            asyncio.run(send())
        self.assertEqual(arrived, list(range(99)))
        return spy.call_count

    def test_callbacks_of_one_iteration_share_a_wake_up(self):
        self.assertEqual(self.count_wake_ups(debug=False), 1)

    def test_loop_in_debug_mode_gets_only_thread_safe_calls(self):
        self.assertEqual(self.count_wake_ups(debug=True), 100)

    def test_callback_arrives_while_a_handler_blocks_its_loop(self):
        def on_other(coroutine):
            return asyncio.run_coroutine_threadsafe(coroutine, self.other)

        async def handler():
            ticking = on_other(Stalls(asyncio.get_running_loop()).run())
            on_other(asyncio.sleep(0)).result(TIMEOUT)

            arrived = threading.Event()
            _handover.call_soon(self.other, arrived.set)
            self.assertTrue(arrived.wait(TIMEOUT))

            ticking.cancel()
            on_other(asyncio.sleep(0)).result(TIMEOUT)

        asyncio.run(handler())
