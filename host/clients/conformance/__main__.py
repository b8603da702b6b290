"""Runs the cases against the given workers on a new cluster, and prints a line for each."""

import argparse
import shlex
import shutil
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

import nginx
from with_cluster import Cluster

from .cases import (
    bank,
    blocking,
    cancels,
    code,
    credentials,
    delivery,
    deploys,
    endings,
    later_release,
    locks,
    network,
    nodes,
    once,
    outages,
    output,
    reading,
    retry_later,
    sandbox,
    sharing,
    signals,
    unawaited,
    values,
    workflows,
)
from .hosted import TRIALS_MAX, HostedTrial, Sandbox
from .table import CASES, CLUSTER_CASES, HOSTED_STYLES, STYLES, Case
from .trial import Subject, Trial

# Importing a module adds its cases. The slowest modules start first.
MODULES = (
    bank,
    network,
    blocking,
    deploys,
    outages,
    once,
    code,
    sandbox,
    credentials,
    signals,
    sharing,
    retry_later,
    endings,
    output,
    delivery,
    reading,
    later_release,
    cancels,
    locks,
    unawaited,
    values,
    workflows,
    nodes,
)
# The languages whose workers use the native stream.
STREAMING = ("rust",)
# A run with upgraded streams repeats these short cases with POSTs.
POST_SAMPLE = (
    "blocking.cancellation_reaches_the_handler",
    "code.large_values_pass_as_blobs_up_to_the_limit",
    "signals.draining_worker_attracts_no_calls",
    "signals.idle_worker_exits_and_deregisters",
    "workflows.race_keeps_its_first_winner",
)
NO_FAILOVER = "a hosted worker stops with its node, instead of moving to another"


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="conformance", description=__doc__)
    parser.add_argument("quorate", help="the binary")
    for language in STYLES:
        parser.add_argument(f"--{language}", metavar="COMMAND", help="starts this test worker")
    parser.add_argument("-k", action="append", default=[], metavar="PATTERN", dest="patterns")
    parser.add_argument("--nginx", action="store_true", help="an nginx drops every upgrade")
    parser.add_argument("--hosted", action="store_true", help="each COMMAND is a file to deploy")
    parser.add_argument("--list", action="store_true")
    parser.add_argument("--jobs", type=int, default=32)
    parser.add_argument("--timeout", type=float, default=120)
    return parser.parse_args()


def report(verdict: str, name: str, who: str, detail: str = "") -> str:
    sys.stdout.write(f"{verdict:6} {name:64} {who:19} {detail}".rstrip() + "\n")
    sys.stdout.flush()
    return verdict


def attempt(name: str, body: Callable[[], None], trials: list[Trial], failures: list[str]) -> str:
    started, who = time.monotonic(), ",".join(str(trial.subject) for trial in trials)
    with ExitStack() as stack:
        for trial in trials:
            stack.enter_context(trial.cleanup)
        try:
            body()
            for trial in trials:
                trial.check_workers()
        except (Exception, SystemExit):  # noqa: BLE001 - any error fails the case
            failures.append(f"{traceback.format_exc()}FAILED {name} {who}")
            evidence = "".join(trial.evidence() for trial in trials)
            return report("FAILED", name, who, f"\n{traceback.format_exc()}{evidence}\n")
    return report("ok", name, who, f"{time.monotonic() - started:.1f} s")


def main(stack: ExitStack) -> int:
    arguments, started = parse_arguments(), time.monotonic()
    commands = {one: shlex.split(line) for one in STYLES if (line := getattr(arguments, one))}
    posts = arguments.nginx
    is_hosted = arguments.hosted
    styles = HOSTED_STYLES if is_hosted else STYLES
    if not styles.keys() >= commands.keys():
        sys.exit(f"only {' and '.join(styles)} can be deployed from source")

    def is_selected(name: str) -> bool:
        return any(pattern in name for pattern in arguments.patterns or [""])

    verdicts: Counter[str] = Counter()
    failures: list[str] = []
    plan: list[tuple[Case, Subject]] = []
    order = [module.__name__.rpartition(".")[2] for module in MODULES]
    for case in sorted(CASES, key=lambda case: order.index(case.name.partition(".")[0])):
        if not is_selected(case.name) or (case.is_only_hosted and not is_hosted):
            continue
        for language, command in commands.items():
            for style in styles[language] if case.each_style else styles[language][:1]:
                subject = Subject(language, style, command, posts, is_hosted)
                if reason := case.reason_to_omit(subject):
                    verdicts[report("n/a", case.name, str(subject), reason)] += 1
                else:
                    plan.append((case, subject))
                    is_sampled = case.name in POST_SAMPLE and language in STREAMING
                    if is_sampled and not (posts or is_hosted):
                        sample = replace(case, name=f"{case.name} (post)")
                        plan.append((sample, replace(subject, posts=True)))
    last = {name: body for name, body in CLUSTER_CASES.items() if commands and is_selected(name)}
    if is_hosted:
        verdicts.update(report("n/a", name, "hosted", NO_FAILOVER) for name in last)
        last = {}
    if not (plan or last or verdicts):
        sys.exit("no case is selected; name a language, and see --list")
    if arguments.list:
        for case, subject in plan:
            report("case", case.name, str(subject))
        for name in last:
            report("case", name, ",".join(commands))
        return 0

    programs = [] if is_hosted else [command[0] for command in commands.values()]
    for program in (arguments.quorate, *programs):
        if not shutil.which(program):
            sys.exit(f"{program} is missing; run `cargo build --workspace --bins --examples`")
    home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    hosting = Sandbox(stack) if is_hosted else None
    # Dozens of workers that start at once starve the nodes, and an election loses a task's output.
    node_env = {"QUORATE_RAFT_PROFILE": "wan"} | (hosting.node_env if hosting else {})
    cluster = Cluster(arguments.quorate, home, stack, node_env)
    new_trial = partial(HostedTrial, hosting) if hosting else Trial
    jobs = min(arguments.jobs, TRIALS_MAX) if hosting else arguments.jobs

    ports = stack.enter_context(nginx.dropping_upgrades(cluster.urls, jobs)) if posts else []

    def run(case: Case, subject: Subject) -> str:
        trial = new_trial(cluster, replace(subject, nginx_ports=tuple(ports)), arguments.timeout)
        return attempt(case.name, partial(case.body, trial), [trial], failures)

    with ThreadPoolExecutor(jobs) as pool:
        verdicts.update(pool.map(lambda planned: run(*planned), plan))
    for name, body in last.items():
        subjects = [Subject(one, STYLES[one][0], line, posts) for one, line in commands.items()]
        subjects = [replace(subject, nginx_ports=tuple(ports)) for subject in subjects]
        trials = [Trial(cluster, subject, arguments.timeout) for subject in subjects]
        verdicts[attempt(name, partial(body, cluster, trials), trials, failures)] += 1
    if any(node.poll() is not None for node in cluster.nodes.values()):
        verdicts[report("FAILED", "a node has exited", "")] += 1
    if verdicts["FAILED"]:
        cluster.print_logs()
        print("== the failures", *failures, sep="\n")
    print(
        f"conformance: {verdicts['ok']} passed; {verdicts['FAILED']} failed;",
        f"{verdicts['n/a']} not expressible; in {time.monotonic() - started:.0f} s",
    )
    return 1 if verdicts["FAILED"] else 0


if __name__ == "__main__":
    with ExitStack() as cleanup:
        sys.exit(main(cleanup))
