"""Runs random workflows on each given worker, and reports those that a replay has changed."""

import argparse
import asyncio
import itertools
import shlex
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import nginx
from dev_node import hosting_node, one_node
from releases import FIRST, SECOND, THIRD
from with_cluster import reserve_addresses

from .checks import violations
from .driver import Driver, Interpreter
from .hosted import Sandbox, Source
from .plans import SCENARIOS
from .rollout import Rollout
from .trials import Trial, TurnTrial
from .turn_checks import coverage, turn_violations
from .turns import Turn
from .wire import Node as Server

LANGUAGES = ("python", "typescript", "rust")
# The failed runs that are printed in full.
SHOWN_MAX = 2

# The seeds that share their workers. A seed's block and last digit decide what becomes of it.
BLOCK = 200
TASK_DIGITS = range(4)
# The code of the three deploys: the odd seeds of a block have one row, and the even another. With
# one code throughout, a changed program stands for a handler that breaks the rules of replay.
REPAIRS = [(FIRST, SECOND, FIRST), (FIRST, SECOND, THIRD)]
RELEASES = [[(FIRST, FIRST, FIRST), *REPAIRS[::-1]], REPAIRS]
# A hosted worker's version also follows from its settings.
HOSTED_RELEASES = [REPAIRS, REPAIRS[::-1]]
# Each language has up to three drivers at once, each with a proxy.
PROXY_PORTS = 3 * len(LANGUAGES)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="replay", description=__doc__)
    parser.add_argument("quorate", help="the binary")
    for language in LANGUAGES:
        parser.add_argument(
            f"--{language}",
            metavar="COMMAND",
            help="starts this interpreter; `hosted:FILE` deploys its source instead",
        )
        parser.add_argument(
            f"--from-{language}",
            metavar="COMMAND",
            help=f"starts another interpreter, which suspends the runs that --{language} finishes",
        )
    parser.add_argument(
        "--portable", action="store_true", help="the two interpreters are of different languages"
    )
    parser.add_argument("--programs", type=int, default=100)
    parser.add_argument("--first-seed", type=int, default=1)
    parser.add_argument("--timeout", type=float, default=300, help="seconds for one program")
    parser.add_argument(
        "--only",
        choices=["tasks", "turns", *SCENARIOS],
        help="make every program a task, or a turn; a scenario also skips the other turns",
    )
    parser.add_argument("--nginx", action="store_true", help="an nginx drops the workers' upgrades")
    parser.add_argument("--expect", metavar="KIND", help="run until this violation is found")
    return parser.parse_args()


def describe(trial: Trial) -> str:
    run = trial.run
    assert run
    lines = [f"program: {trial.program}"]
    if isinstance(run, Turn):
        plan = run.plan
        lines += [f"deploy {at}: {one}" for at, one in enumerate(plan.programs) if at]
        lines.append(f"{plan.scenario}, {run.releases}; {run.pauses}")
        lines.append(f"events: {run.stream}; state: {run.state}; run: {run.task.get('run')}")
        written = [(at, [entry["name"] for entry in entries]) for at, entries in run.writes]
        lines.append(f"writes: {written}")

    for attempt, events in sorted(run.attempts.items()):
        lines.append(f"attempt {attempt}: " + ", ".join(" ".join(one).strip() for one in events))
    for name, entry in run.journal.items():
        outcome = [entry[field] for field in ("error", "value") if field in entry]
        state = "settled" if "settled" in entry else "pending"
        lines.append(f"{entry['seq']:3} {name} {entry['kind']} {state} {outcome}")
    lines.append(f"forced to end: {sorted(run.forced)}; inherited: {list(trial.inherited or {})}")
    return "\n".join(f"    {line}" for line in lines)


def violations_of(trial: Trial) -> list[str]:
    if not trial.run:
        return []
    if isinstance(trial.run, Turn):
        return turn_violations(trial.run)
    return violations(trial.run)


def kinds_of(found: list[str]) -> list[str]:
    return [violation.partition(":")[0] for violation in found]


def interpreter_of(option: str, arguments: argparse.Namespace) -> Interpreter:
    command = getattr(arguments, option)
    if command.startswith("hosted:"):
        return Source(Path(command.removeprefix("hosted:")).resolve(), arguments.sandbox)
    return shlex.split(command)


async def run_upgrades(
    language: str, server: Server, log: int, arguments: argparse.Namespace, seeds: list[int]
) -> list[Trial]:
    trials = [Trial.of(one, is_upgrade=True, is_portable=arguments.portable) for one in seeds]
    driver = Driver[Trial](server, arguments.timeout, log)
    await driver.suspend(interpreter_of(f"from_{language}", arguments), trials)

    trials = [trial for trial in trials if trial.inherited is not None]
    await driver.finish(interpreter_of(language, arguments), trials)
    return trials


def is_task(seed: int, arguments: argparse.Namespace) -> bool:
    if arguments.only:
        return bool(arguments.only == "tasks")
    return seed % 10 in TASK_DIGITS


async def run_block(
    language: str, server: Server, log: int, arguments: argparse.Namespace, seeds: list[int]
) -> list[Trial]:
    interpreter = interpreter_of(language, arguments)
    tasks = [Trial.of(seed, is_upgrade=False) for seed in seeds if is_task(seed, arguments)]
    turns = [TurnTrial.draw(seed) for seed in seeds if not is_task(seed, arguments)]
    if arguments.only in SCENARIOS:
        turns = [trial for trial in turns if trial.plan.scenario == arguments.only]
    everything = sorted([*tasks, *turns], key=lambda trial: trial.seed)

    async with asyncio.TaskGroup() as group:
        drivers = []
        if tasks:
            driver = Driver[Trial](server, arguments.timeout, log)
            drivers.append(group.create_task(driver.finish(interpreter, tasks)))
        all_releases = HOSTED_RELEASES if isinstance(interpreter, Source) else RELEASES
        for parity, rows in enumerate(all_releases):
            if trials := [trial for trial in turns if trial.seed % 2 == parity]:
                releases = rows[block_of(seeds[0]) % len(rows)]
                rollout = Rollout(server, arguments.timeout, log, releases, arguments.home)
                drivers.append(group.create_task(rollout.finish(interpreter, trials)))

        if arguments.expect:
            await cancel_at_find(drivers, everything, arguments)
    return everything


def has_expected(trials: list[Trial], arguments: argparse.Namespace) -> bool:
    return any(arguments.expect in kinds_of(violations_of(one)) for one in trials)


async def cancel_at_find(
    drivers: list[asyncio.Task[None]], trials: list[Trial], arguments: argparse.Namespace
) -> None:
    while not all(driver.done() for driver in drivers):
        running = [trial for trial in trials if not trial.run]
        await asyncio.wait(drivers, timeout=0.5)
        if has_expected(running, arguments):
            for driver in drivers:
                driver.cancel()
            return


def block_of(seed: int) -> int:
    return (seed - 1) // BLOCK


async def run_programs(
    language: str, server: Server, log: int, arguments: argparse.Namespace
) -> list[Trial]:
    seeds = range(arguments.first_seed, arguments.first_seed + arguments.programs)
    if getattr(arguments, f"from_{language}"):
        return await run_upgrades(language, server, log, arguments, list(seeds))

    trials: list[Trial] = []
    for _, block in itertools.groupby(seeds, block_of):
        ended = await run_block(language, server, log, arguments, list(block))
        trials += ended
        if arguments.expect and has_expected(ended, arguments):
            break
    return trials


async def check(language: str, server: Server, home: Path, arguments: argparse.Namespace) -> bool:
    started = time.monotonic()
    with (home / f"{language}.log").open("a+") as log:
        try:
            trials = await run_programs(language, server, log.fileno(), arguments)
        except (AssertionError, ExceptionGroup):
            log.seek(0)
            print(log.read()[-4000:])
            raise

    failed = [(trial, found) for trial in trials if (found := violations_of(trial))]
    for number, (trial, found) in enumerate([] if arguments.expect else failed):
        print(f"{language}: seed {trial.seed}", *found, sep="\n  ")
        if number < SHOWN_MAX:
            print(describe(trial))

    runs = [trial.run for trial in trials if trial.run]
    kinds = Counter(kind for _, found in failed for kind in kinds_of(found))
    attempts = sum(len(run.attempts) for run in runs)
    states = dict(Counter("paused" if run.is_paused else run.task["state"] for run in runs))
    moved = sum(trial.has_moved_cancel for trial in trials)
    print(
        f"replay: {language}: {len(failed)} of {len(runs)} programs failed {dict(kinds)};",
        f"{attempts} attempts; {states}; {moved} cancels moved to a wait;",
        f"in {time.monotonic() - started:.0f} s",
    )
    if turns := [run for run in runs if isinstance(run, Turn)]:
        print(f"replay: {language}: {len(turns)} were turns, with {dict(coverage(turns))}")

    if arguments.expect:
        return arguments.expect in kinds
    if getattr(arguments, f"from_{language}"):
        return covers_upgrade(language, trials) and not failed
    return not failed


def covers_upgrade(language: str, trials: list[Trial]) -> bool:
    """A first worker that suspends nothing must not make the check pass."""
    interrupted = sum("$interrupted" in (trial.inherited or {}) for trial in trials)
    print(
        f"replay: {language}: the first worker suspended {len(trials)} runs,",
        f"{interrupted} of them after an interruption",
    )
    if not interrupted:
        print("that is too few; raise --programs")
    return interrupted > 0


async def check_all(
    languages: list[str], server: Server, home: Path, arguments: argparse.Namespace
) -> list[bool]:
    """The languages run side by side, because a deploy is mostly spent waiting."""
    return await asyncio.gather(*(check(one, server, home, arguments) for one in languages))


def main() -> int:
    arguments = parse_arguments()
    languages = [language for language in LANGUAGES if getattr(arguments, language)]
    if not languages:
        sys.exit("name an interpreter, such as --python COMMAND")

    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        hosts = reserve_addresses(PROXY_PORTS, stack)
        is_hosted = any(str(one).startswith("hosted:") for one in vars(arguments).values())
        start = hosting_node if is_hosted else one_node
        url, token = stack.enter_context(start(arguments.quorate, home, hosts))
        ports = [int(host.rpartition(":")[2]) for host in hosts]
        arguments.home = home
        arguments.sandbox = Sandbox(arguments.quorate, url, token, ports)

        nginx_port = None
        if arguments.nginx:
            [nginx_port] = stack.enter_context(nginx.dropping_upgrades([url], PROXY_PORTS))
        server = Server(url, token, nginx_port)
        verdicts = asyncio.run(check_all(languages, server, home, arguments))
    return 0 if all(verdicts) else 1


if __name__ == "__main__":
    sys.exit(main())
