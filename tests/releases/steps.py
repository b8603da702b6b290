"""Prepares and runs each kind of the release's tests, and collects the outcome of every test."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cache
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
CLIENTS = ROOT / "host/clients"
REPLAY_WORKERS = CLIENTS / "replay/workers"
# The commit of the latest release, which .ci/soak also names.
RELEASE = "1e15a155"

# For each test, the text of its failure, or `None` if it passed.
Outcomes = dict[str, str | None]
Command = list[str | Path]

# A test that is listed as an exception often waits for its whole timeout. In turn, the Python tests
# would outlast their cluster's time limit, so they run in this many clusters at once.
PYTHON_CLUSTERS = 6

PIP_INSTALL = ["install", "--quiet", "--disable-pip-version-check"]
NPM_INSTALL = ["npm", "install", "--silent", "--no-audit", "--no-fund"]
TSC_OPTIONS = ["--strict", "--module", "nodenext", "--target", "es2022"]


@dataclass(frozen=True)
class Setup:
    quorate: Path
    out: Path
    target: Path
    # Selects the tests whose name contains it.
    pattern: str

    def in_cluster(self, *command: str | Path) -> Command:
        return [sys.executable, CLIENTS / "with_cluster.py", self.quorate, *command]


def prepare(*command: str | Path, cwd: Path | None = None) -> None:
    subprocess.run(command, cwd=cwd, check=True)


def run(command: Command, cwd: Path, **env: str) -> tuple[int, str]:
    """Shows a command's output as it arrives, and returns it with the exit status."""
    lines = []
    with subprocess.Popen(
        command,
        cwd=cwd,
        env=os.environ | env,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    ) as process:
        assert process.stdout
        for line in process.stdout:
            print(line, end="", flush=True)
            lines.append(line)
    return process.returncode, "".join(lines)


def as_one_test(setup: Setup, name: str, command: Command, cwd: Path) -> Outcomes:
    if setup.pattern not in name:
        return {}
    status, output = run(command, cwd)
    return {name: f"exit status {status}\n{output}" if status else None}


def empty_folder(path: Path) -> Path:
    shutil.rmtree(path, ignore_errors=True)
    path.mkdir(parents=True)
    return path


@cache
def checkout(setup: Setup) -> Path:
    """The release's whole tree, because its tests read its README, its manual and its records."""
    tree = empty_folder(setup.out / "source")
    archive = subprocess.check_output(["git", "archive", RELEASE], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", tree], input=archive, check=True)
    return tree


@cache
def python_environment(setup: Setup) -> Path:
    """A folder with today's wheel in `venv`, and with OpenTelemetry in `otel`."""
    folder = empty_folder(setup.out / "python")
    prepare("env", "QUORATE_CORE=dev", CLIENTS / "build", folder, "python")
    prepare(sys.executable, "-m", "venv", folder / "venv")

    pip = folder / "venv/bin/pip"
    prepare(pip, *PIP_INSTALL, *folder.glob("quorate-*.whl"))
    prepare(pip, *PIP_INSTALL, "--target", folder / "otel", "opentelemetry-sdk==1.46.2")
    return folder


@cache
def tarball(setup: Setup) -> Path:
    folder = empty_folder(setup.out / "typescript")
    prepare(CLIENTS / "build", folder, "typescript")
    [path] = folder.glob("quorate-*.tgz")
    return path


@cache
def node_environment(setup: Setup) -> Path:
    """A folder with the release's tests and today's package in `plain`, and again in `otel`.

    Only `otel` has OpenTelemetry and the compiler, in the version of the release.
    """
    folder = empty_folder(setup.out / "node")
    released = checkout(setup) / "host/clients/typescript"
    versions = json.loads((released / "package.json").read_text())["devDependencies"]
    tools = [f"{name}@{version}" for name, version in versions.items()]

    for name, packages in (
        ("plain", ["esbuild@0.28.2", "zod@3.25.76"]),
        ("otel", [*tools, "@opentelemetry/api@1.9.1", "@opentelemetry/sdk-trace-node@1.30.1"]),
    ):
        shutil.copytree(released / "test", folder / name)
        (folder / name / "package.json").write_text('{"type": "module"}')
        prepare(*NPM_INSTALL, tarball(setup), *packages, cwd=folder / name)
    return folder


def python(setup: Setup) -> Outcomes:
    folder = python_environment(setup)
    interpreter = folder / "venv/bin/python"
    tests = checkout(setup) / "host/clients/python/tests"
    parts = 1 if setup.pattern else PYTHON_CLUSTERS

    def run_part(part: int) -> Outcomes:
        report = folder / f"report-{part}.json"
        arguments: Command = [tests, setup.pattern, str(part), str(parts), report]
        prepare(*setup.in_cluster(interpreter, HERE / "unittests.py", *arguments), cwd=folder)
        outcomes: Outcomes = json.loads(report.read_text())
        return outcomes

    with ThreadPoolExecutor(parts) as pool:
        reports = list(pool.map(run_part, range(parts)))
    return {test: failure for report in reports for test, failure in report.items()}


def typescript(setup: Setup) -> Outcomes:
    folder = node_environment(setup)
    programs = sorted((folder / "plain").glob("*.ts"))
    tsc: Command = [folder / "otel/node_modules/.bin/tsc", "--noEmit", *TSC_OPTIONS, *programs]
    outcomes = as_one_test(setup, "declarations", tsc, folder)

    for file in sorted((folder / "plain").glob("*.test.js")):
        outcomes |= node_tests(setup, file)
    return outcomes


def node_tests(setup: Setup, file: Path) -> Outcomes:
    command: Command = ["node", "--test-reporter=tap"]
    if setup.pattern:
        command.append(f"--test-name-pattern={re.escape(setup.pattern)}")
    command.append(file)
    # The other files start a cluster of their own.
    if file.name == "cluster.test.js":
        command = setup.in_cluster(*command)
    status, output = run(command, file.parents[1], QUORATE_BIN=str(setup.quorate))

    outcomes: Outcomes = {}
    # A result is a line, and then the indented description of the failure.
    for verdict, name, rest in re.findall(r"(?m)^(ok|not ok) \d+ - (.*)\n((?: .*\n)*)", output):
        if "# SKIP" not in name:
            outcomes[f"{file.name}: {name}"] = None if verdict == "ok" else rest

    has_finished = re.search(r"(?m)^1\.\.\d+$", output)
    if not has_finished or (status and not any(outcomes.values())):
        outcomes[file.name] = f"exit status {status}\n{output[-4000:]}"
    return outcomes


def manual(setup: Setup) -> Outcomes:
    """The release's own runner reads its pages, and finds today's clients and binary on the PATH."""
    tree = checkout(setup)
    docs = tree / "docs"
    pages = sorted(str(page.relative_to(docs).with_suffix("")) for page in docs.rglob("*.md"))
    pages = [page for page in pages if setup.pattern in page]
    if not pages:
        return {}

    python_tools = python_environment(setup) / "venv/bin"
    node_modules = node_environment(setup) / "plain/node_modules"
    folders = [python_tools, node_modules / ".bin", setup.quorate.parent, os.environ["PATH"]]
    command: Command = [sys.executable, tree / "tests/manual/run.py", "--soak", *pages]
    command += ["--node-modules", node_modules]
    status, output = run(command, tree, PATH=os.pathsep.join(map(str, folders)))

    outcomes: Outcomes = {}
    # A page's problems follow its line, up to the next verdict.
    for block in re.split(r"(?m)^(?=(?:ok    |FAILED) \S+ .*\d+ s$)", output):
        if found := re.match(r"(ok|FAILED) +(\S+)", block):
            outcomes[found[2]] = None if found[1] == "ok" else block

    if not re.search(r"(?m)^\d+ of \d+ pages failed$", output):
        outcomes["manual"] = f"exit status {status}\n{output[-4000:]}"
    return outcomes


def conformance_cases(setup: Setup, suite: Path, workers: dict[str, Command]) -> Outcomes:
    command: Command = [sys.executable, "-m", suite.name, setup.quorate, "-k", setup.pattern]
    for language, worker in workers.items():
        command += [f"--{language}", shlex.join(map(str, worker))]
    status, output = run(command, suite.parent)

    outcomes: Outcomes = {}
    # A failure's evidence follows its line, up to the next verdict. The summary repeats those lines.
    verdicts = output.partition("== the failures")[0]
    for block in re.split(r"(?m)^(?=(?:ok|FAILED|n/a) )", verdicts):
        if found := re.match(r"(ok|FAILED) +(\S+(?: \(poll\))?) +(\S*)", block):
            outcomes[f"{found[2]} {found[3]}"] = None if found[1] == "ok" else block

    is_empty = setup.pattern and "no case is selected" in output
    has_finished = re.search(r"(?m)^conformance: \d+ passed", output)
    if not (has_finished or is_empty):
        outcomes["conformance"] = f"exit status {status}\n{output[-4000:]}"
    return outcomes


def suite_with_current_proxy(setup: Setup) -> Path:
    """Returns the release's conformance suite, with a proxy that reads the streams of workers."""
    clients = setup.out / "conformance"
    shutil.rmtree(clients, ignore_errors=True)
    shutil.copytree(checkout(setup) / "host/clients", clients)

    # The suite's own imports are relative, so it can leave its name to today's.
    suite = (clients / "conformance").rename(clients / "released_conformance")
    shutil.copytree(CLIENTS / "conformance", clients / "conformance")
    shutil.copy(CLIENTS / "worker_frames.py", clients)
    shutil.copy(HERE / "stream_proxy.py", suite / "proxy.py")
    return suite


def conformance(setup: Setup) -> Outcomes:
    sources = checkout(setup) / "host/clients/conformance/workers"
    folder = node_environment(setup)
    shutil.copy(sources / "worker.ts", folder / "otel/conformance.ts")
    # The modules that the worker imports.
    for module in sources.glob("*.ts"):
        shutil.copy(module, folder / "otel")

    options = [*TSC_OPTIONS, "--skipLibCheck", "--types", "node", "--outDir", "../plain"]
    prepare("node_modules/.bin/tsc", *options, "conformance.ts", cwd=folder / "otel")

    workers: dict[str, Command] = {
        "python": [python_environment(setup) / "venv/bin/python", sources / "worker.py"],
        "typescript": ["node", folder / "plain/conformance.js"],
    }
    return conformance_cases(setup, suite_with_current_proxy(setup), workers)


@cache
def build_rust(setup: Setup) -> dict[str, Path]:
    """Builds three programs with the release's client, and returns their paths by name.

    They share the target folder, and so the dependencies, with today's build. Cargo tells a
    workspace's crates apart by name, version and relative path, and examples only by name. So the
    release's crates get another version and its programs other names, or they would replace today's.
    """
    tree = checkout(setup)
    manifest = (tree / "Cargo.toml").read_text()
    version = tomllib.loads(manifest)["workspace"]["package"]["version"]
    # The client may pin `quorate-types` to the same version.
    pattern = rf'(version = "=?){re.escape(version)}"'
    manifest, replaced = re.subn(pattern, rf'\g<1>0.0.0-r{RELEASE}"', manifest)
    assert replaced, "the release's crates must not keep today's version"
    (tree / "Cargo.toml").write_text(manifest)

    examples = tree / "host/client/examples"
    interpreter = ROOT / "host/clients/rust/examples/replay_worker.rs"
    sources = [examples / "conformance_worker.rs", interpreter, HERE / "tour.rs"]

    # The new version changes the lock file, which rules out `--locked`. Its other entries stay.
    command: Command = ["cargo", "build", "--target-dir", setup.target, "-p", "quorate-client"]
    programs = {}
    for source in sources:
        name = f"released_{source.stem}"
        # The copy keeps its time of modification, so a second run compiles nothing.
        shutil.copy2(source, examples / f"{name}.rs")
        command += ["--example", name]
        programs[source.stem] = setup.target / "debug/examples" / name

    prepare(*command, cwd=tree)
    return programs


def rust(setup: Setup) -> Outcomes:
    programs = build_rust(setup)
    tour = as_one_test(setup, "tour", setup.in_cluster(programs["tour"]), setup.out)
    workers: dict[str, Command] = {"rust": [programs["conformance_worker"]]}
    suite = checkout(setup) / "host/clients/conformance"
    return tour | conformance_cases(setup, suite, workers)


def python_interpreters(setup: Setup) -> tuple[Command, Command]:
    """The replay checker's worker with the release's client, and with today's."""
    source = checkout(setup) / "host/clients/python/src"
    today: Command = [python_environment(setup) / "venv/bin/python", REPLAY_WORKERS / "worker.py"]
    return ["env", f"PYTHONPATH={source}", *today], today


def typescript_interpreters(setup: Setup) -> tuple[Command, Command]:
    folder = node_environment(setup)
    tsc = folder / "otel/node_modules/.bin/tsc"
    shutil.copy(REPLAY_WORKERS / "worker.ts", folder / "otel/replay.ts")
    prepare(
        tsc, *TSC_OPTIONS, "--noCheck", "--outDir", "../plain", "replay.ts", cwd=folder / "otel"
    )

    # A file inside a package imports that package by its name.
    package = folder / "otel/released"
    shutil.copytree(checkout(setup) / "host/clients/typescript", package)
    prepare(tsc, "--project", package, "--noCheck")
    shutil.copy(folder / "plain/replay.js", package)
    return ["node", package / "replay.js"], ["node", folder / "plain/replay.js"]


def rust_interpreters(setup: Setup) -> tuple[Command, Command]:
    released = build_rust(setup)["replay_worker"]
    return [released], [setup.quorate.parent / "examples/replay_worker"]


def released_binary() -> Path:
    return Path(os.environ["QUORATE_RELEASED_BINARY"]).resolve(strict=True)


def suspended(setup: Setup) -> Outcomes:
    outcomes: Outcomes = {}
    for language, interpreters in (
        ("python", python_interpreters),
        ("typescript", typescript_interpreters),
        ("rust", rust_interpreters),
    ):
        fixed = f"{language} upgrade"
        if setup.pattern not in fixed:
            continue
        released, today = (shlex.join(map(str, one)) for one in interpreters(setup))

        # The Rust worker runs on the core, which must replay the journals of every language.
        on_core = str(setup.quorate.parent / "examples/replay_worker")
        for finisher, line in {language: today, "rust": on_core}.items():
            suffix = "" if finisher == language else " on rust"
            command: Command = ["env", f"PYTHONPATH={CLIENTS}", sys.executable, HERE / "upgrade.py"]
            command += [released_binary(), setup.quorate, released, line]
            outcomes |= as_one_test(setup, fixed + suffix, command, ROOT)

            command = [sys.executable, "-m", "replay", setup.quorate, "--programs", "500"]
            command += ["--timeout", "60", f"--from-{finisher}", released, f"--{finisher}", line]
            command += ["--portable"] if suffix else []
            outcomes |= as_one_test(setup, language + suffix, command, CLIENTS)
    return outcomes


def deployments(setup: Setup) -> Outcomes:
    released = released_binary()
    script: Command = ["env", f"PYTHONPATH={CLIENTS}", sys.executable, HERE / "deployments.py"]

    outcomes: Outcomes = {}
    for language, worker in (("python", "review.py"), ("typescript", "review.ts")):
        command = [*script, released, setup.quorate, HERE / "workers" / worker]
        outcomes |= as_one_test(setup, language, command, ROOT)
    return outcomes


STEPS: dict[str, Callable[[Setup], Outcomes]] = {
    "python": python,
    "typescript": typescript,
    "manual": manual,
    "conformance": conformance,
    "rust": rust,
    "suspended": suspended,
    "deployments": deployments,
}
