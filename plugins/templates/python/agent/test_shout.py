import unittest

from shout import shout


class TestShout(unittest.TestCase):
    def test_converts_to_upper_case(self):
        self.assertEqual(shout("hello"), "HELLO")
