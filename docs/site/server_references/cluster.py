"""Runs local nodes that share nothing with the user's own contexts."""

import json
import os
import signal
import socket
import ssl
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from .pages import SourceError

# Seconds. An unoptimised binary on a loaded machine compiles its plugins slowly.
TIMEOUT = 180

T = TypeVar("T")


class NotYet(Exception):
    """The nodes have not reached the awaited state."""


@dataclass(frozen=True)
class Node:
    url: str
    token: str
    ca_file: Path | None = None

    def get(self, path: str) -> str:
        tls = ssl.create_default_context(cafile=self.ca_file) if self.ca_file else None
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls)
        )
        headers = {"Authorization": f"Bearer {self.token}"}
        request = urllib.request.Request(self.url + path, headers=headers)

        with opener.open(request, timeout=TIMEOUT) as response:
            body: bytes = response.read()
        return body.decode()


class LocalNodes:
    """Starts `quorate` processes in a temporary folder, and stops them at the end."""

    def __init__(self, binary: Path, folder: Path, cleanup: ExitStack) -> None:
        self._binary = binary
        self._folder = folder
        self._cleanup = cleanup
        self._running: list[tuple[subprocess.Popen[bytes], Path]] = []

    @classmethod
    @contextmanager
    def create(cls, binary: Path) -> Iterator["LocalNodes"]:
        with ExitStack() as cleanup:
            folder = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="references-"))
            yield cls(binary, Path(folder), cleanup)

    def dev(self, servers: int) -> list[Node]:
        """Starts the cluster that `run` and `start` then address."""
        self.start("dev", "--nodes", str(servers))

        def connect() -> list[Node]:
            context = json.loads((self._folder / "dev/quorate/context.json").read_text())
            nodes = [Node(url, context["token"]) for url in context["urls"]]
            for node in nodes:
                node.get("/readyz")
            return nodes

        return self.wait_for(connect)

    def tls_node(self) -> Node:
        """Starts a separate cluster of one node, because `quorate dev` serves no TLS."""
        folder = self._folder / "node"
        peers, api = _free_addresses()
        flags = ["--dir", str(folder), "--listen", peers, "--api-listen", api]
        self.start("node", "start", *flags, home="tls")

        def connect() -> Node:
            token = (folder / "admin-token").read_text().strip()
            node = Node(f"https://{api}", token, folder / "ca.pem")
            node.get("/readyz")
            return node

        return self.wait_for(connect)

    def run(self, *arguments: str) -> None:
        command = [str(self._binary), *arguments, "--timeout", str(TIMEOUT)]
        done = subprocess.run(
            command,
            env=self._environment("dev"),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode != 0:
            raise SourceError(f"`quorate {' '.join(arguments)}` failed:\n{done.stderr}")

    def start(self, *arguments: str, home: str = "dev") -> None:
        log = self._folder / f"{len(self._running)}.log"
        with log.open("wb") as output:
            process = subprocess.Popen(
                [str(self._binary), *arguments],
                env=self._environment(home),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )

        self._running.append((process, log))
        self._cleanup.callback(_stop, process)

    def wait_for(self, attempt: Callable[[], T]) -> T:
        """Repeats `attempt` while it raises `NotYet`, or a file or a node is not there."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            for process, log in self._running:
                if process.poll() is not None:
                    raise SourceError(f"{process.args!r} has exited:\n{log.read_text()}")

            try:
                return attempt()
            except (NotYet, OSError) as error:
                if time.monotonic() > deadline:
                    raise SourceError(f"after {TIMEOUT} seconds: {error}") from error
            time.sleep(0.2)

    def _environment(self, home: str) -> dict[str, str]:
        folder = str(self._folder / home)
        return {
            "PATH": os.environ["PATH"],
            "TMPDIR": str(self._folder),
            "HOME": folder,
            "XDG_STATE_HOME": folder,
            "XDG_CONFIG_HOME": folder,
        }


def _free_addresses() -> tuple[str, str]:
    loopback = ("127.0.0.1", 0)
    with socket.create_server(loopback) as first, socket.create_server(loopback) as second:
        return f"127.0.0.1:{first.getsockname()[1]}", f"127.0.0.1:{second.getsockname()[1]}"


def _stop(process: "subprocess.Popen[bytes]") -> None:
    process.send_signal(signal.SIGTERM)
    try:
        process.wait(30)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
