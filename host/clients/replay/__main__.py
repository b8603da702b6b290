"""Runs random workflows on each given worker, and reports those that a replay has changed."""

import argparse
import asyncio
import json
import os
import shlex
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path

from .checks import upgrade_violations, violations
from .driver import Driver, Trial
from .wire import Node as Server

LANGUAGES = ("python", "typescript", "rust")
# The failed runs that are printed in full.
SHOWN_MAX = 2


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="replay", description=__doc__)
    parser.add_argument("quorate", help="the binary")
    for language in LANGUAGES:
        parser.add_argument(f"--{language}", metavar="COMMAND", help="starts this interpreter")
        parser.add_argument(
            f"--from-{language}",
            metavar="COMMAND",
            help=f"starts a released interpreter, which suspends the runs that --{language} finishes",
        )
    parser.add_argument("--programs", type=int, default=100)
    parser.add_argument("--first-seed", type=int, default=1)
    parser.add_argument("--timeout", type=float, default=300, help="seconds for one program")
    parser.add_argument(
        "--released",
        action="store_true",
        help="use only the methods of release 17d08f67, and expect no order in inherited journals",
    )
    parser.add_argument("--expect", metavar="KIND", help="run until this violation is found")
    return parser.parse_args()


@contextmanager
def one_node(quorate: str, home: Path) -> Iterator[tuple[str, str]]:
    """Yields the URL and the token of a new cluster."""
    env = {name: it for name, it in os.environ.items() if not name.startswith("QUORATE_")}
    env |= dict.fromkeys(["HOME", "XDG_STATE_HOME", "XDG_CONFIG_HOME"], str(home))
    line = [quorate, "dev", "--nodes", "1", "--data", str(home / "data"), "--output", "json"]
    with subprocess.Popen(line, env=env, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as node:
        try:
            assert node.stdout
            started = json.loads(node.stdout.readline())
            yield started["urls"][0], started["token"]
        finally:
            node.terminate()


def describe(trial: Trial) -> str:
    run = trial.run
    assert run
    lines = [f"program: {json.dumps(asdict(trial.program))}"]
    for attempt, events in sorted(run.attempts.items()):
        lines.append(f"attempt {attempt}: " + ", ".join(" ".join(one).strip() for one in events))
    for name, entry in run.journal.items():
        outcome = [entry[field] for field in ("error", "value") if field in entry]
        state = "settled" if "settled" in entry else "pending"
        lines.append(f"{entry['seq']:3} {name} {entry['kind']} {state} {outcome}")
    lines.append(f"forced to end: {sorted(run.forced)}; inherited: {list(trial.inherited or {})}")
    return "\n".join(f"    {line}" for line in lines)


def violations_of(trial: Trial, arguments: argparse.Namespace) -> list[str]:
    if not trial.run:
        return []
    if trial.inherited is None or not arguments.released:
        return violations(trial.run)
    return upgrade_violations(trial.run, has_fixed_names=trial.program.has_fixed_names)


def kinds_of(found: list[str]) -> list[str]:
    return [violation.partition(":")[0] for violation in found]


async def run_programs(
    language: str, server: Server, log: int, arguments: argparse.Namespace
) -> list[Trial]:
    released = getattr(arguments, f"from_{language}")
    only_released = arguments.released
    seeds = range(arguments.first_seed, arguments.first_seed + arguments.programs)
    trials = [
        Trial.of(one, only_released=only_released, is_upgrade=bool(released)) for one in seeds
    ]

    driver = Driver(server, arguments.timeout, log, is_strict=not only_released)
    if released:
        await driver.suspend(shlex.split(released), trials)
        trials = [trial for trial in trials if trial.inherited is not None]

    command = shlex.split(getattr(arguments, language))
    await driver.finish(
        command, trials, lambda trial: arguments.expect in kinds_of(violations_of(trial, arguments))
    )
    return [trial for trial in trials if trial.run]


def check(language: str, server: Server, home: Path, arguments: argparse.Namespace) -> bool:
    started = time.monotonic()
    with (home / f"{language}.log").open("w+") as log:
        try:
            trials = asyncio.run(run_programs(language, server, log.fileno(), arguments))
        except AssertionError:
            log.seek(0)
            print(log.read()[-4000:])
            raise

    failed = [(trial, found) for trial in trials if (found := violations_of(trial, arguments))]
    for number, (trial, found) in enumerate([] if arguments.expect else failed):
        print(f"{language}: seed {trial.seed}", *found, sep="\n  ")
        if number < SHOWN_MAX:
            print(describe(trial))

    runs = [trial.run for trial in trials if trial.run]
    kinds = Counter(kind for _, found in failed for kind in kinds_of(found))
    attempts = sum(len(run.attempts) for run in runs)
    states = dict(Counter(run.task["state"] for run in runs))
    print(
        f"replay: {language}: {len(failed)} of {len(runs)} programs failed {dict(kinds)};",
        f"{attempts} attempts; {states}; in {time.monotonic() - started:.0f} s",
    )

    if arguments.expect:
        return arguments.expect in kinds
    if getattr(arguments, f"from_{language}"):
        return covers_upgrade(language, trials) and not failed
    return not failed


def covers_upgrade(language: str, trials: list[Trial]) -> bool:
    """A released worker that suspends nothing must not make the check pass."""
    interrupted = sum("$interrupted" in (trial.inherited or {}) for trial in trials)
    fixed = sum(trial.program.has_fixed_names for trial in trials)
    print(
        f"replay: {language}: the released worker suspended {len(trials)} runs;",
        f"{interrupted} after an interruption, and {fixed} with fixed names",
    )
    if not (interrupted and fixed):
        print("that is too few; raise --programs")
    return bool(interrupted and fixed)


def main() -> int:
    arguments = parse_arguments()
    languages = [language for language in LANGUAGES if getattr(arguments, language)]
    if not languages:
        sys.exit("name an interpreter, such as --python COMMAND")

    with tempfile.TemporaryDirectory() as folder, one_node(arguments.quorate, Path(folder)) as node:
        verdicts = [check(one, Server(*node), Path(folder), arguments) for one in languages]
    return 0 if all(verdicts) else 1


if __name__ == "__main__":
    sys.exit(main())
