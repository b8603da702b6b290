"""Three servers of a test's own, which may reach its mock, and which it may destroy."""

import json
import os
import shutil
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from dev_node import compile_cache
from with_cluster import NODES, Cluster, until

from hosting import QUORATE, TIMEOUT
from quorate import Client


class Servers:
    def __init__(self, stack: ExitStack, host: str, env: dict[str, str] | None = None) -> None:
        self.home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-hosted-")))
        settings = {
            "QUORATE_PLUGINS_UNSIGNED": "true",
            "QUORATE_PLUGINS_HTTP": host,
            "QUORATE_PLUGINS_CACHE_DIR": str(compile_cache()),
        }
        self._cluster = Cluster(QUORATE, self.home, stack, settings | (env or {}))

    def client(self, namespace: str = "default") -> Client:
        token = self._cluster.settings["QUORATE_TOKEN"]
        ca = self._cluster.settings["QUORATE_CA_CERT"]
        urls = self._cluster.urls
        return Client(urls, token=token, ca_cert=ca, namespace=namespace, timeout=TIMEOUT)

    def quorate(self, *arguments: str | Path, namespace: str = "default") -> str:
        # The toolchains stay in the user's cache. A node may need minutes to compile an interpreter.
        env = self._cluster.env | self._cluster.settings | {"HOME": os.environ["HOME"]}
        env |= {"QUORATE_NAMESPACE": namespace, "QUORATE_TIMEOUT": "30m"}

        line = [QUORATE, *arguments]
        done = subprocess.run(
            line, cwd=self.home, env=env, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def restart_all(self) -> None:
        self._kill_all()
        with ThreadPoolExecutor() as pool:
            list(pool.map(self._cluster.start, range(NODES)))
        until("three voters", self._cluster.are_voters)

    def restore_from_backup(self) -> None:
        """Deletes every server, and follows docs/operate/backup.md with only the cluster's secret."""
        backup = self.home / "cluster.backup"
        secret = self.home / "secret"
        first = self.home / "n0"
        self.quorate("cluster", "backup", backup)
        shutil.copy(first / "secret", secret)

        self._kill_all()
        for index in range(NODES):
            shutil.rmtree(self.home / f"n{index}")

        self._cluster.start(0, "--secret-file", str(secret))
        self._kill_all()
        shutil.rmtree(first / "data")
        self.quorate("cluster", "restore", backup, "-f", first / "node.toml")
        self._cluster.start(0)

        invite = ["cluster", "invite", "--uses", str(NODES - 1)]
        invitation = json.loads(until("an invitation", lambda: self._cluster.run(*invite)))
        for index in range(1, NODES):
            self._cluster.start(index, "--join", invitation["token"])
        until("three voters", self._cluster.are_voters)

    def _kill_all(self) -> None:
        for node in self._cluster.nodes.values():
            node.kill()
            node.wait()
