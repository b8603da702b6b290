"""Runs the replay checker against copies of this tree's clients, on a new cluster.

Other options go to the checker: --programs N, --first-seed N, --timeout SECONDS, --nginx and
--only tasks|turns|SCENARIO.

Variables:
  QUORATE      The binary. The default is target/debug/quorate.
  RUST_WORKER  The default is examples/replay_worker beside the binary, which
               `cargo build --workspace --bins --examples` builds.
  TOOLS        A folder with aiohttp, and with typescript in its node_modules. The default is
               target/linters, which .ci/run fills.
"""

import argparse
import compileall
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from .mutations import MUTATIONS, Mutation

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve()
TOOLS = Path(os.environ.get("TOOLS") or ROOT / "target/linters").resolve()
QUORATE = Path(os.environ.get("QUORATE") or TARGET / "debug/quorate").resolve()
MUTANT_TARGET = TARGET / "replay-mutant-target"

CORE = "host/core/worker/src"
TYPESCRIPT = ROOT / "host/clients/typescript"
# These are deployed with the client that the binary embeds.
HOSTED = {"python": HERE / "workers/worker.py", "typescript": HERE / "workers/worker.ts"}
# The checker stops at its first find, which for most mutants is among the first hundred programs.
MUTANT_OPTIONS = ["--programs", "2000", "--timeout", "30"]

Command = list[str | Path]
# Builds a worker in a folder, and returns the command that starts it.
Builder = Callable[[Path], Command]


def python_worker(stage: Path, tree: Path = ROOT) -> Command:
    """`tree` may be a copy of the repository, which then builds in a target folder of its own."""
    project = tree / "host/clients/python"
    environment = os.environ | {"CARGO_TARGET_DIR": str(TARGET if tree == ROOT else MUTANT_TARGET)}
    subprocess.run([project / "build-core"], env=environment, check=True)

    shutil.copy(project / "src/_quorate_core.abi3.so", stage)
    shutil.copytree(project / "src/quorate", stage / "quorate")

    # Each deploy starts a process, which would otherwise compile the client again.
    compileall.compile_dir(stage, quiet=1)
    return ["env", f"PYTHONPATH={stage}:{TOOLS}", sys.executable, HERE / "workers/worker.py"]


def typescript_worker(stage: Path) -> Command:
    shutil.copytree(TYPESCRIPT / "src", stage / "src")
    shutil.copy(HERE / "workers/worker.ts", stage / "src/replay-worker.ts")
    for name in ("package.json", "tsconfig.json"):
        shutil.copy(TYPESCRIPT / name, stage)
    (stage / "node_modules").symlink_to(TOOLS / "node_modules")

    tsc: Command = [TOOLS / "node_modules/.bin/tsc", "--project", stage]
    subprocess.run([*tsc, "--noCheck", "--declaration", "false"], check=True)
    subprocess.run(["node", TYPESCRIPT / "build.mjs", stage / "dist"], check=True)

    # The client is installed as in an application, whose version leaves it out.
    program = stage / "app/replay-worker.js"
    package = stage / "app/node_modules/quorate"
    package.mkdir(parents=True)
    (stage / "dist" / program.name).rename(program)
    for name in ("dist", "package.json"):
        (stage / name).rename(package / name)
    program.with_name("package.json").write_text('{"type": "module"}')
    return ["node", program]


def rust_worker(_stage: Path) -> Command:
    return [os.environ.get("RUST_WORKER") or QUORATE.parent / "examples/replay_worker"]


def mutant_worker(mutation: Mutation, stage: Path) -> Command:
    """The Python worker on a changed copy of the core."""
    # With a fixed path and the original times of modification, cargo rebuilds only from the core on.
    tree = TARGET / "replay-mutant"
    shutil.rmtree(tree, ignore_errors=True)
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(listing, cwd=ROOT, text=True).split("\0"):
        if (ROOT / name).is_file():
            (tree / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, tree / name)

    mutation.apply(tree / CORE)
    return python_worker(stage, tree)


WORKERS: dict[str, Builder] = {
    "python": python_worker,
    "typescript": typescript_worker,
    "rust": rust_worker,
}


def check(options: list[str]) -> bool:
    checker: Command = [sys.executable, "-m", "replay", QUORATE, *options]
    return subprocess.run(checker, check=False).returncode == 0


def passes(language: str, build: Builder, options: list[str]) -> bool:
    with tempfile.TemporaryDirectory() as stage:
        worker = shlex.join(map(str, build(Path(stage))))
        return check([f"--{language}", worker, *options])


def passes_hosted(language: str, options: list[str]) -> bool:
    return check([f"--{language}", f"hosted:{HOSTED[language]}", *options])


def passes_moves(language: str, options: list[str]) -> bool:
    """Moves suspended runs from a process into the sandbox, and others out of it."""
    with tempfile.TemporaryDirectory() as stage:
        external = shlex.join(map(str, WORKERS[language](Path(stage))))
        hosted = f"hosted:{HOSTED[language]}"
        verdicts = [
            check([f"--from-{language}", first, f"--{language}", second, *options])
            for first, second in ((external, hosted), (hosted, external))
        ]
    return all(verdicts)


def finds_all(mutations: list[Mutation], options: list[str]) -> bool:
    # A stale mutation is reported before any slow run.
    for mutation in mutations:
        mutation.changes(ROOT / CORE)

    missed = 0
    for mutation in mutations:
        print(f"== {mutation}", flush=True)
        expecting = [*MUTANT_OPTIONS, "--only", mutation.programs, *options]
        expecting += ["--expect", mutation.violation]
        is_found = passes("python", partial(mutant_worker, mutation), expecting)
        missed += not is_found
        print(f"{'found' if is_found else 'MISSED'}: {mutation.violation}", flush=True)

    print(f"replay: {len(mutations) - missed} of {len(mutations)} mutants found")
    return not missed


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="host/clients/replay/run",
        usage="%(prog)s [python|typescript|rust]... [MODE] [OPTION]...",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    modes = parser.add_mutually_exclusive_group()
    modes.add_argument(
        "--hosted",
        action="store_true",
        help="run the interpreters in the sandbox, with `quorate agent deploy`",
    )
    modes.add_argument(
        "--moves",
        action="store_true",
        help="finish in the sandbox the runs that a process has suspended, and the reverse",
    )
    modes.add_argument(
        "--mutants",
        nargs="?",
        const="",
        metavar="PATTERN",
        help="put each fault whose name has PATTERN into the core, and fail unless it is found",
    )
    arguments, rest = parser.parse_known_args()
    needs_sandbox = arguments.hosted or arguments.moves
    languages = [word for word in rest if word in WORKERS]
    languages = languages or list(HOSTED if needs_sandbox else WORKERS)
    options = [word for word in rest if word not in WORKERS]
    if not QUORATE.exists():
        sys.exit(f"{QUORATE} is missing; run `cargo build --workspace --bins --examples`")

    if needs_sandbox:
        if not HOSTED.keys() >= set(languages):
            sys.exit(f"only {' and '.join(HOSTED)} can be deployed from source")
        mode = passes_moves if arguments.moves else passes_hosted
        verdicts = [mode(language, options) for language in languages]
        return 0 if all(verdicts) else 1

    if arguments.mutants is None:
        verdicts = [passes(language, WORKERS[language], options) for language in languages]
        return 0 if all(verdicts) else 1

    selected = [one for one in MUTATIONS if arguments.mutants in one.name]
    if not selected:
        sys.exit("no mutation is selected; see host/clients/replay/mutations.py")
    return 0 if finds_all(selected, options) else 1


if __name__ == "__main__":
    sys.exit(main())
