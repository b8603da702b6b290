"""Runs a folder's tests with unittest, and writes each one's failure, or null, to a JSON file.

Usage: unittests.py FOLDER PATTERN PART PARTS REPORT

The test classes are dealt into PARTS parts, and only the one with the number PART runs, counted from 0.
"""

import json
import sys
import unittest
from collections.abc import Iterator
from pathlib import Path


def cases(suite: unittest.TestSuite) -> Iterator[unittest.TestCase]:
    for test in suite:
        yield from cases(test) if isinstance(test, unittest.TestSuite) else [test]


def main(folder: str, pattern: str, part: str, parts: str, report: str) -> None:
    loader = unittest.TestLoader()
    loader.testNamePatterns = [f"*{pattern}*"]
    found = list(cases(loader.discover(folder)))
    classes = list(dict.fromkeys(map(type, found)))[int(part) :: int(parts)]
    chosen = [case for case in found if type(case) in classes]
    outcomes: dict[str, str | None] = {case.id(): None for case in chosen}

    result = unittest.TextTestRunner(verbosity=2).run(unittest.TestSuite(chosen))
    for test, text in result.failures + result.errors:
        # A subtest is named by its parameters, which may differ from run to run.
        parent: unittest.TestCase = getattr(test, "test_case", test)
        outcomes[parent.id()] = f"{outcomes.get(parent.id()) or ''}{test}\n{text}"
    Path(report).write_text(json.dumps(outcomes))


if __name__ == "__main__":
    main(*sys.argv[1:])
