"""Runs a folder's tests with unittest, and writes each one's failure, or null, to a JSON file.

Usage: unittests.py FOLDER PATTERN REPORT
"""

import json
import sys
import unittest
from collections.abc import Iterator
from pathlib import Path


def names(suite: unittest.TestSuite) -> Iterator[str]:
    for test in suite:
        yield from names(test) if isinstance(test, unittest.TestSuite) else [test.id()]


def main(folder: str, pattern: str, report: str) -> None:
    loader = unittest.TestLoader()
    loader.testNamePatterns = [f"*{pattern}*"]
    suite = loader.discover(folder)
    outcomes: dict[str, str | None] = dict.fromkeys(names(suite))

    result = unittest.TextTestRunner(verbosity=2).run(suite)
    for test, text in result.failures + result.errors:
        # A subtest is named by its parameters, which may differ from run to run.
        parent: unittest.TestCase = getattr(test, "test_case", test)
        outcomes[parent.id()] = f"{outcomes.get(parent.id()) or ''}{test}\n{text}"
    Path(report).write_text(json.dumps(outcomes))


if __name__ == "__main__":
    main(*sys.argv[1:])
