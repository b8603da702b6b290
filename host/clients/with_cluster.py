"""Runs a command against a new cluster of three node processes that serve TLS on loopback.

Usage: with_cluster.py QUORATE COMMAND...

The command gets QUORATE_URL, QUORATE_TOKEN and QUORATE_CA_CERT, and a saved context. A test kills a
node through QUORATE_TEST_PIDS, which lists the nodes' process ids in the order of their URLs.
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


def main(quorate: str, command: list[str], home: Path, stack: ExitStack) -> int:
    env = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
    env |= dict.fromkeys(["HOME", "XDG_STATE_HOME", "XDG_CONFIG_HOME"], str(home))

    def cli(*arguments: str) -> Any:
        line = [quorate, *arguments, "-o", "json", "--timeout", "120"]
        return json.loads(subprocess.check_output(line, env=env))

    addresses, pids = reserve_addresses(2 * NODES, stack), []
    join: list[str] = []
    for index in range(NODES):
        line = [quorate, "node", "start", "-o", "json", "--dir", str(home / f"n{index}")]
        line += ["--name", f"n{index}", "--api-listen", addresses[index]]
        line += ["--listen", addresses[NODES + index], *join]
        log = stack.enter_context((home / f"n{index}.log").open("w"))
        node = stack.enter_context(
            subprocess.Popen(line, env=env, stdout=subprocess.PIPE, stderr=log)
        )
        stack.callback(node.kill)
        pids.append(str(node.pid))
        if not (node.stdout and node.stdout.readline()):
            sys.exit(f"node {index} did not start:\n{Path(log.name).read_text()}")
        if not join:
            invite = partial(cli, "cluster", "invite", "--uses", str(NODES - 1))
            join = ["--join", until("an invitation", invite)["token"]]

    def are_voters() -> bool:
        groups = [group for node in cli("cluster", "status")["nodes"] for group in node["groups"]]
        return bool(groups) and all(len(group["voters"]) == NODES for group in groups)

    until("three voters", are_voters)
    env["QUORATE_URL"] = ",".join(f"https://{address}" for address in addresses[:NODES])
    env["QUORATE_TOKEN"] = (home / "n0/admin-token").read_text().strip()
    env["QUORATE_CA_CERT"] = str(home / "n0/ca.pem")
    env["PATH"] = f"{Path(quorate).parent}{os.pathsep}{env['PATH']}"
    env["QUORATE_TEST_PIDS"] = ",".join(pids)
    status = subprocess.run(command, env=env, check=False, timeout=1800).returncode
    for path in sorted(home.glob("n*.log")) if status else []:
        print(f"== the end of {path.name}", *path.read_text().splitlines()[-30:], sep="\n")
    return status


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
        sys.exit(main(sys.argv[1], sys.argv[2:], Path(folder), cleanup))
