"""The cluster, the model and the npm project that all tests share."""

import atexit
import os
import shutil
import subprocess
import tempfile
import threading
import unittest
import uuid
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any

from dev_node import compile_cache
from with_cluster import NODES, Cluster, until

from model import Model
from quorate import Client

WORKERS = Path(__file__).resolve().parent / "workers"
QUORATE = os.environ["QUORATE_BIN"]
# Seconds after which a wait counts as a hang.
TIMEOUT = 180


class Site:
    def __init__(self, stack: ExitStack) -> None:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-hosted-")))
        self.model = stack.enter_context(Model())
        threading.Thread(target=self.model.serve_forever, daemon=True).start()
        stack.callback(self.model.shutdown)

        settings = {
            "QUORATE_PLUGINS_UNSIGNED": "true",
            "QUORATE_PLUGINS_HTTP": self.model.host,
            "QUORATE_PLUGINS_CACHE_DIR": str(compile_cache()),
        }
        self.cluster = Cluster(QUORATE, home, stack, settings)

        # The tests' folders are inside this project.
        self.project = home / "project"
        self.project.mkdir()
        shutil.copy(WORKERS / "package.json", self.project)

    def restart_all(self) -> None:
        for node in self.cluster.nodes.values():
            node.kill()
            node.wait()
        for index in range(NODES):
            self.cluster.start(index)
        until("three voters", self.cluster.are_voters)


@cache
def site() -> Site:
    stack = ExitStack()
    atexit.register(stack.close)
    return Site(stack)


class Namespace:
    """A namespace with a folder for its source. Its one deployment is named `worker`."""

    def __init__(self, stack: ExitStack) -> None:
        self.name = f"test-{uuid.uuid4().hex[:8]}"
        self.folder = site().project / self.name
        self.folder.mkdir()

        cluster = site().cluster
        # The toolchains stay in the user's cache, and npm keeps its settings.
        self.env = cluster.env | cluster.settings | {"HOME": os.environ["HOME"]}
        self.env |= {"QUORATE_NAMESPACE": self.name, "QUORATE_TIMEOUT": "15m"}

        token, ca = (cluster.settings[f"QUORATE_{name}"] for name in ("TOKEN", "CA_CERT"))
        client = Client(cluster.urls, token=token, ca_cert=ca, namespace=self.name, timeout=TIMEOUT)
        self.client = stack.enter_context(client)
        stack.callback(self.attempt, "agent", "undeploy", "worker", "--no-wait")

    def write(self, name: str, text: str) -> Path:
        file = self.folder / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    def attempt(self, *arguments: str | Path) -> "subprocess.CompletedProcess[str]":
        line = [QUORATE, *arguments]
        return subprocess.run(
            line, cwd=site().project, env=self.env, capture_output=True, text=True, check=False
        )

    def quorate(self, *arguments: str | Path) -> "subprocess.CompletedProcess[str]":
        done = self.attempt(*arguments)
        assert done.returncode == 0, done.stderr
        return done

    def deploy(self, source: str, *flags: str, name: str = "worker.ts") -> str:
        """Returns the command's warnings."""
        return self.quorate("agent", "deploy", self.write(name, source), *flags).stderr

    def deployment(self) -> Any:
        return self.client.request("GET", "/v1/deployments/worker", namespace=self.name)

    def task(self, id: str) -> Any:
        return self.client.request("GET", f"/v1/tasks/{id}")

    def result(self, capability: str, input: object = "") -> Any:
        return self.client.run(capability, input, attempts=1, timeout=TIMEOUT)

    def failure(self, capability: str) -> str:
        ended = self.client.wait(self.client.submit(capability, "", attempts=1), timeout=TIMEOUT)
        assert ended.error, ended
        return ended.error


class HostedTest(unittest.TestCase):
    """Each test has a namespace of its own."""

    def setUp(self) -> None:
        self.space = Namespace(self.enterContext(ExitStack()))
        self.client = self.space.client
