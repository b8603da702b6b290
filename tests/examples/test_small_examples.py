"""Runs the two self-contained examples."""

import os
import subprocess
import sys
import unittest

from programs import EXAMPLES, TIMEOUT
from quorate.testing import LocalCluster


def output_of(example: str) -> list[str]:
    with LocalCluster() as cluster:
        env = os.environ | {"QUORATE_URL": cluster.url, "QUORATE_TOKEN": cluster.token}
        line = [sys.executable, EXAMPLES / example]
        return subprocess.check_output(line, env=env, text=True, timeout=TIMEOUT).splitlines()


class SmallExamples(unittest.TestCase):
    def test_order_is_refunded_after_a_failure_and_after_a_cancel(self) -> None:
        expected = [
            *["charged for the book", "book: completed"],
            *["charged for the piano", "refunded the piano", "piano: dead-letter"],
            *["charged for the lamp", "refunded the lamp", "lamp: cancelled"],
        ]
        self.assertEqual(output_of("order.py"), expected)

    def test_report_joins_its_dependencies(self) -> None:
        self.assertEqual(output_of("report.py"), ["11 words, most often 'all'"])
