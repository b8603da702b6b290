"""The scheme that an address gets if it has none."""

import unittest

from quorate._config import normalize


class Urls(unittest.TestCase):
    def test_address_without_a_scheme_is_plain_only_on_loopback(self):
        for host in ("localhost:1", "LocalHost", "127.0.0.1:1", "127.8.9.1", "[::1]:1"):
            self.assertEqual(normalize(host, False), f"http://{host}")
            self.assertEqual(normalize(host, True), f"https://{host}")
        for host in ("node-1", "192.0.2.1:1", "[2001:db8::1]:1", "127.0.0.1.example:1"):
            self.assertEqual(normalize(host, False), f"https://{host}")
            self.assertEqual(normalize(f"http://{host}", True), f"http://{host}")
