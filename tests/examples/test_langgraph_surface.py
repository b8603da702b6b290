"""Checks the released names of `quorate.langgraph`. See tests/fixtures/surface/README.md."""

import unittest

from python.tests.test_surface import check

import quorate.langgraph


class Surface(unittest.TestCase):
    def test_released_names_and_signatures_remain(self) -> None:
        check(self, "python-langgraph.txt", [quorate.langgraph])
