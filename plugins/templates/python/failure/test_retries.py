import unittest

from retries import delay_ms, suspicion


class TestRetries(unittest.TestCase):
    def test_delay_doubles_until_attempts_or_time_run_out(self):
        self.assertEqual([delay_ms(attempt, 3, 1000) for attempt in (1, 2, 3)], [10, 20, None])
        self.assertIsNone(delay_ms(1, 3, 10))

    def test_suspicion_grows_with_silence(self):
        self.assertEqual([suspicion(ms, 100) for ms in (299, 300, 1500)], [0, 990_000, 1_000_000])
