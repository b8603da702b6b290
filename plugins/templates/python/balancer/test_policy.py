import unittest

import policy
from routing import Endpoint, Work, pick


class TestPolicy(unittest.TestCase):
    def test_the_least_busy_endpoint_is_picked(self) -> None:
        busy = Endpoint(name="busy", in_flight=2)
        idle = Endpoint(name="idle", in_flight=0)

        self.assertIs(pick(policy, Work(), [busy, idle]), idle)

    def test_a_skipped_endpoint_is_not_picked(self) -> None:
        busy = Endpoint(name="busy", in_flight=2)
        skipped = Endpoint(name="skipped", is_skipped=True)

        self.assertIs(pick(policy, Work(), [busy, skipped]), busy)
        self.assertIsNone(pick(policy, Work(), [skipped]))
