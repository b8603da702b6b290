"""Runs the latest release's tests and manual, taken from git, against today's clients and server.

A test may fail only as exceptions.toml says. The steps, by default all of them:

  python        the release's Python tests
  typescript    its TypeScript tests, and its programs that must compile
  manual        the programs and commands of its manual
  conformance   its conformance suite, with its Python and TypeScript test workers
  rust          its Rust client: its conformance suite and worker, and tour.rs
  suspended     workflows that its three clients suspend, and today's must finish: fixed ones
                across a raise of the feature level, and random ones
  deployments   workers that its binary deploys from source, whose runs today's must finish

Variables: QUORATE (default target/debug/quorate), OUT (default target/releases), CARGO_TARGET_DIR,
and QUORATE_RELEASED_BINARY, which only the steps `suspended` and `deployments` need.
"""

import argparse
import os
import sys
import tomllib
from dataclasses import dataclass
from pathlib import Path

from steps import HERE, STEPS, Outcomes, Setup


@dataclass(frozen=True)
class ExpectedFailure:
    """An entry of exceptions.toml, which describes the fields."""

    step: str
    test: str
    fails_with: str
    reason: str
    may_pass: bool = False


def compare(outcomes: Outcomes, listed: list[ExpectedFailure], is_complete: bool) -> list[str]:
    """Returns the differences between one step's outcomes and its exceptions."""
    expected = {entry.test: entry for entry in listed}
    errors = []
    for test, failure in outcomes.items():
        entry = expected.pop(test, None)
        if entry is None and failure is not None:
            errors.append(f"{test} fails:\n{failure}")
        elif entry and failure is None and not entry.may_pass:
            errors.append(f"{test} passes again; remove it from exceptions.toml")
        elif entry and failure and entry.fails_with not in failure:
            errors.append(f"{test} fails, but not with {entry.fails_with!r}:\n{failure}")

    if is_complete:
        errors += [f"{test} is in exceptions.toml, but did not run" for test in expected]
    return errors


def read_exceptions() -> list[ExpectedFailure]:
    entries = tomllib.loads((HERE / "exceptions.toml").read_text()).get("exception", [])
    listed = [ExpectedFailure(**entry) for entry in entries]
    for entry in listed:
        if entry.step not in STEPS:
            sys.exit(f"exceptions.toml: unknown step {entry.step}")
        if not (entry.fails_with and entry.reason):
            sys.exit(f"exceptions.toml: {entry.test} needs `fails_with` and `reason`")
    return listed


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="tests/releases/check",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("steps", nargs="*", metavar="STEP")
    parser.add_argument("-k", default="", dest="pattern", help="run only tests with this text")

    arguments = parser.parse_args()
    if unknown := set(arguments.steps) - STEPS.keys():
        parser.error(f"unknown step {min(unknown)}; expected one of: {', '.join(STEPS)}")

    arguments.steps = arguments.steps or list(STEPS)
    for step in {"suspended", "deployments"}.intersection(arguments.steps):
        if not os.environ.get("QUORATE_RELEASED_BINARY"):
            parser.error(f"set QUORATE_RELEASED_BINARY for the step `{step}`, or use .ci/soak")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    exceptions = read_exceptions()
    target = Path(os.environ.get("CARGO_TARGET_DIR") or HERE.parents[1] / "target").resolve()
    setup = Setup(
        quorate=Path(os.environ.get("QUORATE") or target / "debug/quorate").resolve(strict=True),
        out=Path(os.environ.get("OUT") or target / "releases").resolve(),
        target=target,
        pattern=arguments.pattern,
    )

    totals: list[str] = []
    errors: list[str] = []
    tests = 0
    for step in arguments.steps:
        print(f"== {step}", flush=True)
        outcomes = STEPS[step](setup)
        listed = [one for one in exceptions if one.step == step]
        found = compare(outcomes, listed, is_complete=not setup.pattern)

        passed = list(outcomes.values()).count(None)
        tests += len(outcomes)
        totals.append(f"{step}: {passed} of {len(outcomes)} passed; {len(found)} errors")
        errors += [f"ERROR: {step}: {error}" for error in found]

    if not tests:
        errors.append("ERROR: no test is selected")
    print(*errors, *totals, sep="\n")
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
