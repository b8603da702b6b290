"""Runs the processes of docs/examples/chat, and its model."""

import os
import socket
import subprocess
import sys
import threading
from pathlib import Path

from gated_model import GatedModel

EXAMPLE = Path(__file__).resolve().parents[2] / "docs/examples/chat"
MESSAGE = "Order 17 arrived broken."
QUESTION = 'Allow refund {"order":17}? '


class Example:
    """`env` has the cluster's settings. The processes are killed when `stack` closes."""

    def __init__(self, home, stack, env):
        self._home = home
        self._stack = stack
        self._output = home / "output"
        self._processes = {}
        self.model = stack.enter_context(GatedModel())
        threading.Thread(target=self.model.serve_forever).start()
        stack.callback(self.model.shutdown)
        stack.callback(self.open_gates)

        model = {"OPENAI_BASE_URL": self.model.url, "OPENAI_API_KEY": "none", "MODEL": "mock"}
        self._env = env | model
        self._listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}/"
        self.restart_worker()
        self.restart_web()

    def _restart(self, name, arguments, **env):
        if old := self._processes.get(name):
            old.kill()
            old.wait()

        with self._output.open("a") as output:
            process = subprocess.Popen(
                [sys.executable, *arguments],
                cwd=EXAMPLE,
                env=self._env | env,
                stdout=output,
                pass_fds=[self._listener.fileno()],
            )
        self._processes[name] = self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def restart_worker(self):
        self._restart("worker", ["support.py"])

    def restart_web(self):
        self._restart("web", ["-m", "uvicorn", "web:app", "--fd", str(self._listener.fileno())])

    def kill_worker(self):
        self._processes["worker"].kill()

    def deploy(self, version, *, is_broken=False):
        """Drains the worker, and starts another. A broken one raises a `NameError` in each turn."""
        source = (EXAMPLE / "support.py").read_text()
        if is_broken:
            assert "run_agent(job, support," in source
            source = source.replace("run_agent(job, support,", "run_agent(job, suport,")
        script = self._home / "support.py"
        script.write_text(source)

        self._processes["worker"].terminate()
        self._processes["worker"].wait()
        self._restart("worker", [str(script)], VERSION=version)

    def open_gates(self):
        for gate in self.model.gates.values():
            gate.set()

    def refunds(self):
        return self._output.read_text().count("refunding order 17")


def screenshot(page, name):
    page.screenshot(path=Path(os.environ["SCREENSHOTS"], f"{name}.png"), full_page=True)
