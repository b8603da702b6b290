"""Runs the replay checker against copies of this tree's clients, on a new cluster.

Other options go to the checker: --programs N, --first-seed N, --timeout SECONDS, --nginx and
--only tasks|turns|SCENARIO.

Variables:
  QUORATE      The binary. The default is target/debug/quorate.
  RUST_WORKER  The default is examples/replay_worker beside the binary, which
               `cargo build --workspace --bins --examples` builds.
  TOOLS        A folder with aiohttp, and with typescript in its node_modules. The default is
               target/linters, which .ci/run fills.
  CARGO        The program that builds the Rust mutants, in CARGO_TARGET_DIR.
"""

import argparse
import compileall
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from .mutations import MUTATIONS, Mutation

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve()
TOOLS = Path(os.environ.get("TOOLS") or ROOT / "target/linters").resolve()
QUORATE = Path(os.environ.get("QUORATE") or TARGET / "debug/quorate").resolve()

SOURCES = {
    "python": ROOT / "host/clients/python/src/quorate",
    "typescript": ROOT / "host/clients/typescript/src",
    "rust": ROOT / "host/core/worker/src",
}
# These are deployed with the client that the binary embeds.
HOSTED = {"python": HERE / "workers/worker.py", "typescript": HERE / "workers/worker.ts"}
# The checker stops at its first find, which for most mutants is among the first hundred programs.
MUTANT_OPTIONS = ["--programs", "2000", "--timeout", "30"]

Command = list[str | Path]


def python_worker(stage: Path, mutation: Mutation | None) -> Command:
    shutil.copytree(SOURCES["python"], stage / "quorate")
    if mutation:
        mutation.apply(stage / "quorate")

    # Each deploy starts a process, which would otherwise compile the client again.
    compileall.compile_dir(stage, quiet=1)
    return ["env", f"PYTHONPATH={stage}:{TOOLS}", sys.executable, HERE / "workers/worker.py"]


def typescript_worker(stage: Path, mutation: Mutation | None) -> Command:
    shutil.copytree(SOURCES["typescript"], stage / "src")
    if mutation:
        mutation.apply(stage / "src")

    shutil.copy(HERE / "workers/worker.ts", stage / "src/replay-worker.ts")
    for name in ("package.json", "tsconfig.json"):
        shutil.copy(SOURCES["typescript"].parent / name, stage)
    (stage / "node_modules").symlink_to(TOOLS / "node_modules")

    tsc: Command = [TOOLS / "node_modules/.bin/tsc", "--project", stage]
    subprocess.run([*tsc, "--noCheck", "--declaration", "false"], check=True)

    # The client is installed as in an application, whose version leaves it out.
    program = stage / "app/replay-worker.js"
    package = stage / "app/node_modules/quorate"
    package.mkdir(parents=True)
    (stage / "dist" / program.name).rename(program)
    for name in ("dist", "package.json"):
        (stage / name).rename(package / name)
    program.with_name("package.json").write_text('{"type": "module"}')
    return ["node", program]


def rust_worker(_stage: Path, mutation: Mutation | None) -> Command:
    if not mutation:
        return [os.environ.get("RUST_WORKER") or QUORATE.parent / "examples/replay_worker"]

    # With a fixed path and the original times of modification, cargo rebuilds only the client.
    tree = TARGET / "replay-mutant"
    shutil.rmtree(tree, ignore_errors=True)
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(listing, cwd=ROOT, text=True).split("\0"):
        if (ROOT / name).is_file():
            (tree / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, tree / name)
    mutation.apply(tree / SOURCES["rust"].relative_to(ROOT))

    # The copy shares the target folder, and so the dependencies, with the real build. Without
    # another version and another name, its crates and its program would replace the real ones.
    manifest = (tree / "Cargo.toml").read_text()
    version = tomllib.loads(manifest)["workspace"]["package"]["version"]
    manifest = re.sub(rf'(version = "=?){re.escape(version)}"', r'\g<1>0.0.0-mutant"', manifest)
    (tree / "Cargo.toml").write_text(manifest)
    examples = tree / "host/client/examples"
    (examples / "replay_worker.rs").rename(examples / "mutant_replay_worker.rs")

    build: Command = [os.environ.get("CARGO") or "cargo", "build", "--target-dir", TARGET]
    build += ["-p", "quorate-client", "--example", "mutant_replay_worker"]
    subprocess.run(build, cwd=tree, check=True)
    return [TARGET / "debug/examples/mutant_replay_worker"]


WORKERS = {"python": python_worker, "typescript": typescript_worker, "rust": rust_worker}


def check(options: list[str]) -> bool:
    checker: Command = [sys.executable, "-m", "replay", QUORATE, *options]
    return subprocess.run(checker, check=False).returncode == 0


def passes(language: str, mutation: Mutation | None, options: list[str]) -> bool:
    with tempfile.TemporaryDirectory() as stage:
        worker = shlex.join(map(str, WORKERS[language](Path(stage), mutation)))
        return check([f"--{language}", worker, *options])


def passes_hosted(language: str, options: list[str]) -> bool:
    return check([f"--{language}", f"hosted:{HOSTED[language]}", *options])


def passes_moves(language: str, options: list[str]) -> bool:
    """Moves suspended runs from a process into the sandbox, and others out of it."""
    with tempfile.TemporaryDirectory() as stage:
        external = shlex.join(map(str, WORKERS[language](Path(stage), None)))
        hosted = f"hosted:{HOSTED[language]}"
        verdicts = [
            check([f"--from-{language}", first, f"--{language}", second, *options])
            for first, second in ((external, hosted), (hosted, external))
        ]
    return all(verdicts)


def finds_all(mutations: list[Mutation], options: list[str]) -> bool:
    # A stale mutation is reported before any slow run.
    for mutation in mutations:
        mutation.changes(SOURCES[mutation.language])

    missed = 0
    for mutation in mutations:
        print(f"== {mutation}", flush=True)
        expecting = [*MUTANT_OPTIONS, "--only", mutation.programs, *options]
        expecting += ["--expect", mutation.violation]
        is_found = passes(mutation.language, mutation, expecting)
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
        help="put each old behaviour whose name has PATTERN back, and fail unless it is found",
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
        verdicts = [passes(language, None, options) for language in languages]
        return 0 if all(verdicts) else 1

    selected = [
        one for one in MUTATIONS if one.language in languages and arguments.mutants in one.name
    ]
    if not selected:
        sys.exit("no mutation is selected; see host/clients/replay/mutations.py")
    return 0 if finds_all(selected, options) else 1


if __name__ == "__main__":
    sys.exit(main())
