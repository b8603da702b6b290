"""Runs the same programs under real CPython or Node.js and in the sandbox, and compares them.

Each case must observe the same values in both. A case in refusals.toml may instead be refused, with
a message that names the sandbox. Anything else is a difference, and fails the check.

The programs do not observe what differs between two real machines: process ids, paths, the clock,
the size of a pointer, the last digits of the C library's mathematics, the exact bytes that a
compressor chooses, and the kinds of spaces that versions of ICU put in dates. In JavaScript they
observe an error's name and code, but not its message, which each engine words differently.
"""

import argparse
import os
import sys
import tempfile
import textwrap
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from dev_node import hosting_node

import table
from cases import HERE, Case, Program, find_cases
from deployments import Sandbox
from mocks import serve_mocks
from runtimes import RUNTIMES, Runtime
from verdicts import Kind, Outcome, Verdict, compare

WORKING_PACKAGES_MIN = 27
DETAIL_LINES_MAX = 12


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="tests/sandbox/check", description=__doc__.splitlines()[0]
    )
    add = parser.add_argument
    add("languages", nargs="*", metavar="python|typescript", help="both by default")
    add("-k", dest="patterns", action="append", help="only cases whose name or group contains this")
    add("--seed", type=int, default=1, help="seed of the generated arguments")
    add("--verbose", action="store_true", help="print every difference, not each case's first")
    add("--real-only", action="store_true", help="compare two runs in the real runtime instead")
    add("--write-table", action="store_true", help="rewrite the manual's table of packages")
    add(
        "--running",
        type=int,
        metavar="PORT",
        help="use the cluster of the current context or of QUORATE_URL, and serve the mocks on PORT; "
        "its nodes must allow the host 127.0.0.1:PORT",
    )
    options = parser.parse_args()

    if not set(options.languages) <= set(RUNTIMES):
        parser.error(f"the languages are {' and '.join(RUNTIMES)}")
    if options.write_table and (options.patterns or options.real_only):
        parser.error("--write-table needs the results of all cases in the sandbox")
    return options


def expects_refused_deploy(case: Case) -> bool:
    """A package whose dependency is the cause deploys, and is refused when it imports that."""
    refusal = case.allowed_refusal
    package = case.program.package
    return refusal is not None and (package is None or package.name == refusal.cause)


def deployment_sets(cases: list[Case]) -> list[list[Program]]:
    """The programs of each deployment. One whose deploy may be refused is deployed alone."""
    alone = {it.program for it in cases if expects_refused_deploy(it)}

    sets: dict[str, dict[Program, None]] = {}
    for case in cases:
        key = case.program.module if case.program in alone else case.program.group
        sets.setdefault(key, {})[case.program] = None
    return [list(programs) for programs in sets.values()]


def print_verdict(case: Case, verdict: Verdict, verbose: bool) -> None:
    if verdict.kind is Kind.SAME:
        return

    details = verdict.details if verbose else verdict.details[:1]
    more = len(verdict.details) - len(details)
    print(f"{verdict.kind.value} {case.name}" + (f" (and {more} more)" if more else ""))
    for detail in details:
        lines = detail.splitlines()
        if not verbose and len(lines) > DETAIL_LINES_MAX:
            half = DETAIL_LINES_MAX // 2
            lines = [*lines[:half], "...", *lines[-half:]]
        print(textwrap.indent("\n".join(lines), "    "), flush=True)


def check_packages(language: str, verdicts: dict[Case, Verdict], write_table: bool) -> bool:
    kinds = [it.kind for case, it in verdicts.items() if case.program.package]
    working = kinds.count(Kind.SAME)
    print(f"{language}: {working} of {len(kinds)} packages work, and {WORKING_PACKAGES_MIN} must")

    page = table.PAGE.read_text()
    current = table.with_table(page, language, verdicts)
    if write_table:
        table.PAGE.write_text(current)
    elif current != page:
        print(f"{table.PAGE.name} is stale: run tests/sandbox/check {language} --write-table")
        return False
    return working >= WORKING_PACKAGES_MIN


class Check:
    """One run of the checker, with its mocks and its cluster."""

    def __init__(self, options: argparse.Namespace, stack: ExitStack) -> None:
        self._options = options
        self._stack = stack
        self._host = stack.enter_context(serve_mocks(options.running or 0))
        self._settings = {"seed": options.seed, "url": f"http://{self._host}"}

        target = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parents[1] / "target"))
        self._quorate = Path(os.environ.get("QUORATE", target / "debug/quorate")).resolve()
        self._env = dict(os.environ)
        if not (options.real_only or options.running):
            home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            url, token = stack.enter_context(hosting_node(str(self._quorate), home, [self._host]))
            self._env |= {"QUORATE_URL": url, "QUORATE_TOKEN": token}

    def run(self, runtime: Runtime, cases: list[Case], selected: list[Case]) -> dict[Case, Verdict]:
        runtime.install([it.program.package for it in cases if it.program.package])
        folder = Path(self._stack.enter_context(tempfile.TemporaryDirectory(dir=runtime.home)))
        runtime.write_worker(folder / "real", [it.program for it in selected])

        sandbox = None
        if not self._options.real_only:
            sandbox = Sandbox(self._quorate, self._env, runtime, folder, self._host)
            sandbox.require_empty_worker()

        # A set is deployed whole even if few of its cases run. Otherwise each selection of native
        # wheels would make the node compile another interpreter.
        verdicts = {}
        for programs in deployment_sets(cases):
            hosted: dict[Case, Outcome] = {}
            if sandbox:
                hosted = sandbox.run(programs, selected, self._settings)

            for case in (it for it in selected if it.program in programs):
                real = runtime.run(folder / "real", case, self._settings)
                if not sandbox:
                    # A program must observe the same in every run.
                    hosted[case] = runtime.run(folder / "real", case, self._settings)
                verdicts[case] = compare(case, real, hosted[case])
                print_verdict(case, verdicts[case], self._options.verbose)
        return {it: verdicts[it] for it in selected}


def main(options: argparse.Namespace, stack: ExitStack) -> bool:
    check = Check(options, stack)
    patterns = options.patterns or [""]

    results = []
    for language in options.languages or RUNTIMES:
        cases = find_cases(language)
        selected = [
            case
            for case in cases
            if any(it in case.name or it in case.program.group for it in patterns)
        ]
        if not selected:
            continue

        verdicts = check.run(RUNTIMES[language], cases, selected)
        counts = Counter(it.kind for it in verdicts.values())
        summary = ", ".join(f"{counts[kind]} {kind.value.lower()}" for kind in Kind)
        where = "in the real runtime only" if options.real_only else "in both runtimes"
        print(f"{language}, seed {options.seed}, {where}: {summary}", flush=True)

        results.append(counts[Kind.DIFFERENT] + counts[Kind.BROKEN] == 0)
        if selected == cases and not options.real_only:
            results.append(check_packages(language, verdicts, options.write_table))

    if not results:
        sys.exit("no case matches")
    return all(results)


if __name__ == "__main__":
    with ExitStack() as cleanup:
        passed = main(parse_arguments(), cleanup)
    sys.exit(0 if passed else 1)
