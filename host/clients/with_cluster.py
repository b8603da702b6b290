"""Runs a command against a new cluster of three node processes that serve TLS on loopback.

Usage: with_cluster.py QUORATE COMMAND...

The command gets QUORATE_URL, QUORATE_TOKEN and QUORATE_CA_CERT, and a saved context. A test kills a
node through QUORATE_TEST_PIDS, which lists the nodes' process ids in the order of their URLs.
Of the `QUORATE_` variables, the nodes get only those that start with `QUORATE_PLUGINS_`.
"""

import json
import os
import random
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

NODES = 3
PORT_BLOCKS = range(20_000, 32_000, 16)


def reserve_addresses(count: int, stack: ExitStack) -> list[str]:
    """Locks a block of ports in the same way as `quorate dev` and the Rust tests.

    The blocks lie below the ephemeral range, so no outgoing connection takes one of their ports.
    """
    for first in random.sample(PORT_BLOCKS, len(PORT_BLOCKS)):
        with suppress(OSError), ExitStack() as block:
            block.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind(("127.0.0.1", first))
            for port in range(first, first + count):
                socket.create_server(("127.0.0.1", port)).close()
            stack.push(block.pop_all())
            return [f"127.0.0.1:{port}" for port in range(first, first + count)]
    sys.exit("no block of ports is free")


def until(what: str, probe: Callable[[], Any]) -> Any:
    """Repeats a probe until its result is true. A new cluster may refuse its first commands."""
    deadline = time.monotonic() + 180
    while time.monotonic() < deadline:
        with suppress(subprocess.CalledProcessError):
            if result := probe():
                return result
        time.sleep(0.2)
    sys.exit(f"timed out waiting for {what}")


class Cluster:
    """Three voters whose ids are their indexes plus one. They are killed when `stack` closes."""

    def __init__(
        self, quorate: str, home: Path, stack: ExitStack, node_env: dict[str, str] | None = None
    ) -> None:
        self.quorate, self.home, self.stack = quorate, home, stack
        self.env = {name: it for name, it in os.environ.items() if not name.startswith("QUORATE_")}
        self.env |= dict.fromkeys(["HOME", "XDG_STATE_HOME", "XDG_CONFIG_HOME"], str(home))
        self.env |= node_env or {}
        self.addresses = reserve_addresses(2 * NODES, stack)
        self.urls = [f"https://{address}" for address in self.addresses[:NODES]]
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        self.settings: dict[str, str] = {}
        self.start(0)
        invite = partial(self.run, "cluster", "invite", "--uses", str(NODES - 1))
        invitation = json.loads(until("an invitation", invite))["token"]
        for index in range(1, NODES):
            self.start(index, "--join", invitation)
        until("three voters", self.are_voters)
        self.settings = {
            "QUORATE_URL": ",".join(self.urls),
            "QUORATE_TOKEN": (home / "n0/admin-token").read_text().strip(),
            "QUORATE_CA_CERT": str(home / "n0/ca.pem"),
        }

    def run(self, *arguments: str) -> bytes:
        line = [self.quorate, *arguments, "-o", "json", "--timeout", "120"]
        return subprocess.check_output(line, env=self.env | self.settings)

    def start(self, index: int, *flags: str) -> None:
        line = [self.quorate, "node", "start", "-o", "json", "--dir", str(self.home / f"n{index}")]
        line += ["--name", f"n{index}", "--api-listen", self.addresses[index]]
        line += ["--listen", self.addresses[NODES + index], *flags]
        log = self.stack.enter_context((self.home / f"n{index}.log").open("a"))
        node = self.nodes[index] = self.stack.enter_context(
            subprocess.Popen(line, env=self.env, stdout=subprocess.PIPE, stderr=log)
        )
        self.stack.callback(node.kill)
        if not (node.stdout and node.stdout.readline()):
            sys.exit(f"node {index} did not start:\n{Path(log.name).read_text()}")

    def are_voters(self) -> bool:
        nodes = json.loads(self.run("cluster", "status"))["nodes"]
        groups = [group for node in nodes for group in node["groups"]]
        return bool(groups) and all(len(group["voters"]) == NODES for group in groups)

    def print_logs(self) -> None:
        for path in sorted(self.home.glob("n*.log")):
            print(f"== the end of {path.name}", *path.read_text().splitlines()[-30:], sep="\n")


def main(quorate: str, command: list[str], home: Path, stack: ExitStack) -> int:
    plugins = {name: it for name, it in os.environ.items() if name.startswith("QUORATE_PLUGINS_")}
    cluster = Cluster(quorate, home, stack, plugins)
    env = cluster.env | cluster.settings
    env["PATH"] = f"{Path(quorate).parent}{os.pathsep}{env['PATH']}"
    env["QUORATE_TEST_PIDS"] = ",".join(str(node.pid) for node in cluster.nodes.values())
    status = subprocess.run(command, env=env, check=False, timeout=1800).returncode
    if status:
        cluster.print_logs()
    return status


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
        sys.exit(main(sys.argv[1], sys.argv[2:], Path(folder), cleanup))
