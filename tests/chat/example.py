"""Runs the processes of docs/examples/chat, and its model."""

import os
import shlex
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack
from pathlib import Path

from gated_model import GatedModel
from playwright.sync_api import Page
from python.tests.waiting import until

from quorate import Session
from quorate.testing import LocalCluster

EXAMPLE = Path(__file__).resolve().parents[2] / "docs/examples/chat"


class Example:
    """A subclass starts the cluster. The processes are killed when `stack` closes."""

    folder = EXAMPLE

    def __init__(self, home, stack):
        self._home = home
        self._stack = stack
        self._output = home / "output"
        self._processes = {}
        self.model = stack.enter_context(GatedModel())
        threading.Thread(target=self.model.serve_forever).start()
        stack.callback(self.model.shutdown)
        stack.callback(self.open_gates)

        self._listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        origin = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        self.url = f"{origin}/"

        model = {"OPENAI_BASE_URL": self.model.url, "OPENAI_API_KEY": "none", "MODEL": "mock"}
        self._env = self.start_cluster(home, stack, origin) | model
        self.restart_worker()
        self.restart_web()

    def start_cluster(self, home: Path, stack: ExitStack, origin: str) -> dict[str, str]:
        """Starts a cluster that allows `origin`, and returns the environment of its clients."""
        raise NotImplementedError

    def _restart(self, name, arguments, program=sys.executable, **env):
        if old := self._processes.get(name):
            old.kill()
            old.wait()

        with self._output.open("a") as output:
            process = subprocess.Popen(
                [program, *arguments],
                cwd=self.folder,
                env=self._env | env,
                stdout=output,
                pass_fds=[self._listener.fileno()],
            )
        self._processes[name] = self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def restart_worker(self):
        self._restart("worker", ["support.py"])

    def restart_web(self, **env):
        arguments = ["-m", "uvicorn", "web:app", "--fd", str(self._listener.fileno())]
        self._restart("web", arguments, **env)

    def kill_web(self) -> None:
        self._processes["web"].kill()

    def kill_worker(self):
        self._processes["worker"].kill()

    def deploy(self, *, addition="", is_broken=False):
        """Drains the worker, and starts another. A broken one raises a `NameError` in each turn."""
        source = (EXAMPLE / "support.py").read_text() + addition
        if is_broken:
            assert "run_agent(job, support," in source
            source = source.replace("run_agent(job, support,", "run_agent(job, suport,")
        script = self._home / "support.py"
        script.write_text(source)

        self._processes["worker"].terminate()
        self._processes["worker"].wait()
        self._restart("worker", [str(script)])

    def open_gates(self):
        for gate in self.model.gates.values():
            gate.set()

    def refunds(self):
        return self._output.read_text().count("refunding order 17")


class DevExample(Example):
    """The example on one node of `quorate dev`, which can skip time."""

    def start_cluster(self, home: Path, stack: ExitStack, origin: str) -> dict[str, str]:
        self.cluster = stack.enter_context(cluster_for(origin, home))
        self._client = self.cluster.client()
        return os.environ | {"QUORATE_URL": self.cluster.url, "QUORATE_TOKEN": self.cluster.token}

    def deploy(self, **options):
        earlier = {agent.id for agent in self._client.agents()}
        super().deploy(**options)
        until(lambda: any(agent.id not in earlier for agent in self._client.agents()))

    def session(self, page: Page) -> Session:
        return self._client.session("chat", page.url.partition("#")[2])


def cluster_for(origin: str, home: Path) -> LocalCluster:
    """Returns a cluster that allows pages of this origin."""
    # `LocalCluster` keeps the test's QUORATE_ variables from `quorate dev`.
    binary = shlex.quote(os.environ["QUORATE_BIN"])
    wrapper = home / "quorate-for-pages"
    wrapper.write_text(f'#!/bin/sh\nQUORATE_API_ALLOWED_ORIGINS={origin} exec {binary} "$@"\n')
    wrapper.chmod(0o755)
    return LocalCluster(wrapper)


def screenshot(page, name):
    page.screenshot(path=Path(os.environ["SCREENSHOTS"], f"{name}.png"), full_page=True)
