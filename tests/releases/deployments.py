"""Deploys a worker from source with the released binary, and finishes its runs with today's.

Usage: deployments.py RELEASED_BINARY BINARY WORKER_FILE

A deployment stores an interpreter and the release's client library, which makes it too large for
tests/fixtures. Today's binary opens first the data directory and then a backup of it.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from dev_node import compile_cache
from with_cluster import reserve_addresses, until


class Node:
    """A cluster of one server, which either binary can run."""

    def __init__(self, binary: str, home: Path, addresses: list[str]) -> None:
        self.binary = binary
        self.home = home
        self.addresses = addresses
        self.dir = home / "node"

        self.env = {name: it for name, it in os.environ.items() if not name.startswith("QUORATE_")}
        # The context is private, whereas downloaded toolchains stay in the user's cache.
        self.env |= dict.fromkeys(["XDG_STATE_HOME", "XDG_CONFIG_HOME"], str(home))
        self.env |= {
            "QUORATE_PLUGINS_UNSIGNED": "true",
            "QUORATE_PLUGINS_CACHE_DIR": str(compile_cache()),
            # A node may have to compile the interpreter first.
            "QUORATE_TIMEOUT": "15m",
        }

    def run(self, *arguments: str | Path) -> str:
        line = [self.binary, *arguments]
        return subprocess.check_output(line, cwd=self.home, env=self.env, text=True).strip()

    def json(self, *arguments: str) -> Any:
        return json.loads(self.run(*arguments, "-o", "json"))

    @contextmanager
    def running(self) -> Iterator[None]:
        api, peer = self.addresses
        line = [self.binary, "node", "start", "-o", "json", "--dir", str(self.dir)]
        line += ["--api-listen", api, "--listen", peer]

        with subprocess.Popen(line, env=self.env, stdout=subprocess.PIPE) as process:
            try:
                assert process.stdout and process.stdout.readline(), "the node did not start"
                yield
            finally:
                process.terminate()

    def wait_suspended(self, task: str) -> None:
        until(f"{task} to wait for its signal", lambda: "verdict" in self.run("task", "why", task))

    def result(self, task: str) -> str:
        self.run("task", "watch", task)
        return str(self.json("task", "get", task)["result"]["text"])


@dataclass(frozen=True)
class Waiting:
    """A run that waits for its verdict, and the result that it must then have."""

    task: str
    result: str


def begin_review(node: Node, code: str) -> Waiting:
    task = node.run("task", "submit", "--capability", "review", "--input", "draft")
    node.wait_suspended(task)

    # The step's value is random, so the result shows whether the step ran again.
    [step, _signal] = node.json("task", "journal", task)["entries"]
    ticket = step["value"]["text"].strip('"')
    return Waiting(task, f"{code}: {ticket} approved")


def send(node: Node, message: str) -> str:
    return str(node.json("session", "send", "chat", "customer", "--input", message)["id"])


def begin_runs(node: Node, worker: Path) -> list[Waiting]:
    """Leaves runs on the current version of the deployment, and one on a kept version."""
    source = Path(shutil.copy(worker, node.home))
    node.run("agent", "deploy", source)
    on_kept_version = begin_review(node, "first code")

    source.write_text(source.read_text().replace("first code", "second code"))
    node.run("agent", "deploy", source)
    on_current_version = begin_review(node, "second code")

    assert_equal(node.result(send(node, "hello")), "hello")
    turn = send(node, "refund")
    node.wait_suspended(turn)
    return [on_kept_version, on_current_version, Waiting(turn, "hello refund")]


def finish(node: Node, run: Waiting) -> None:
    node.run("task", "signal", run.task, "verdict", "--input", "approved")
    assert_equal(node.result(run.task), run.result)


def finish_runs(node: Node, runs: list[Waiting]) -> None:
    """Finishes the release's runs, and then runs its stored code at the newest feature level."""
    for run in runs:
        finish(node, run)

    node.run("cluster", "feature-level", "raise")
    finish(node, begin_review(node, "second code"))
    assert_equal(node.result(send(node, "thanks")), "hello refund thanks")


def assert_equal(actual: str, expected: str) -> None:
    assert actual == expected, f"expected {expected!r}, got {actual!r}"


def main(released_binary: str, binary: str, worker: Path, stack: ExitStack) -> None:
    home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-released-")))
    addresses = reserve_addresses(2, stack)
    backup = home / "cluster.backup"

    released = Node(released_binary, home, addresses)
    with released.running():
        runs = begin_runs(released, worker)
        released.run("cluster", "backup", backup)

    today = Node(binary, home, addresses)
    with today.running():
        finish_runs(today, runs)
    print(f"{worker.name}: the runs of the data directory have finished", flush=True)

    shutil.rmtree(today.dir / "data")
    today.run("cluster", "restore", backup, "-f", today.dir / "node.toml")
    with today.running():
        finish_runs(today, runs)
    print(f"{worker.name}: the runs of the backup have finished", flush=True)


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    with ExitStack() as cleanup:
        main(sys.argv[1], sys.argv[2], Path(sys.argv[3]), cleanup)
