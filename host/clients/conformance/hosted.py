"""Runs a trial's workers in the sandbox, with `quorate agent deploy`."""

import json
import os
import subprocess
import threading
import time
from contextlib import ExitStack
from dataclasses import asdict
from queue import SimpleQueue
from signal import SIGTERM, Signals

from dev_node import compile_cache
from with_cluster import Cluster, reserve_addresses

from .bridge import Bridge
from .proxy import Proxy
from .trial import Settings, Subject, Trial, Worker

# A trial may need two of the ports that the nodes let their agents reach.
TRIALS_MAX = 6

# Each deploy loads the worker's code twice, and the first also builds and compiles an interpreter.
_deploying = threading.Lock()


class Sandbox:
    """The settings of the nodes, and the servers that their agents may reach."""

    def __init__(self, stack: ExitStack) -> None:
        self.hosts = reserve_addresses(1 + 2 * TRIALS_MAX, stack)
        self.node_env = {
            "QUORATE_PLUGINS_UNSIGNED": "true",
            "QUORATE_PLUGINS_HTTP": ",".join(self.hosts),
            "QUORATE_PLUGINS_CACHE_DIR": str(compile_cache()),
        }

        first, *others = [int(host.rpartition(":")[2]) for host in self.hosts]
        self.bridge = stack.enter_context(Bridge(first))
        threading.Thread(target=self.bridge.serve_forever, daemon=True).start()
        stack.callback(self.bridge.shutdown)

        self.proxy_ports: SimpleQueue[tuple[int, int]] = SimpleQueue()
        for pair in zip(others[::2], others[1::2], strict=True):
            self.proxy_ports.put(pair)


class Deployment(Worker):
    """A deployment with one replica. It has no process."""

    def __init__(self, name: str, trial: Trial) -> None:
        self.name, self.may_exit = name, False
        self._trial = trial

    def run(self, verb: str, *arguments: str) -> "subprocess.CompletedProcess[str]":
        # The toolchains stay in the user's cache, and pip and npm keep their settings.
        env = self._trial.env | {"HOME": os.environ.get("HOME", "")}
        line = [self._trial.cluster.quorate, "agent", verb, *arguments, "--timeout", "15m"]
        return subprocess.run(line, env=env, capture_output=True, text=True, check=False)

    def log(self) -> str:
        return self.run("logs", self.name, "--limit", "1000").stdout

    def signal(self, number: Signals) -> None:
        assert number == SIGTERM, "a deployment can only be drained"
        self.may_exit = True
        self.close()

    def status(self) -> int | None:
        if not self.may_exit:
            return None
        agents = [one for one in self._trial.agents() if self.is_agent(one["spec"]["name"])]
        return 0 if all(one["status"] == "down" for one in agents) else None

    def is_agent(self, name: str) -> bool:
        return name.rpartition(".")[0] == self.name

    def close(self) -> None:
        self.run("undeploy", self.name, "--no-wait")


class HostedTrial(Trial):
    """`subject.command` is the worker's source file. Its requests do not pass `proxy`."""

    def __init__(
        self, sandbox: Sandbox, cluster: Cluster, subject: Subject, timeout: float
    ) -> None:
        super().__init__(cluster, subject, timeout)
        self._sandbox = sandbox

    def _start_worker(self, command: list[str], settings: Settings, env: dict[str, str]) -> Worker:
        assert not (settings.tour or env), "such a case needs a process"
        deployment = Deployment(settings.name, self)
        hosted_settings = asdict(settings) | {
            "control": self._sandbox.bridge.url_for(self.namespace, self._control.getsockname()[1]),
            "token": self.env["QUORATE_TOKEN"],
        }
        flags = ["--name", deployment.name, "--on", "name=n0"]
        flags += ["--env", f"CONFORMANCE_SETTINGS={json.dumps(hosted_settings)}"]
        flags += [f"--http={host}" for host in self._sandbox.hosts]

        self.cleanup.callback(deployment.close)
        with _deploying:
            deployed = deployment.run("deploy", *command, *flags)
        assert deployed.returncode == 0, deployed.stderr
        self._workers.append(deployment)
        return deployment

    def second_proxy(self) -> Proxy:
        ports = self._sandbox.proxy_ports.get()
        self.cleanup.callback(self._sandbox.proxy_ports.put, ports)
        proxy = Proxy(self.api, ports)
        self.cleanup.callback(proxy.close)
        return proxy

    def reported_reason(self, id: str) -> str:
        reason: str = self.task(id)["error"]
        return reason

    def await_requests(self, kind: str, count: int = 1) -> None:
        """The cases count renewals as seconds in which nothing may go wrong. The node's are unseen."""
        assert kind == "renew", "such a case needs the proxy"
        time.sleep(count)
