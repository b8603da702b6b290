"""Restarts three nodes in turn under load, then kills one, and checks that no task runs twice.

Usage: rolling_restart.py QUORATE WORKER_COMMAND...

The command starts the tests' worker of one language. `tests/processes/worker_moves.rs` runs the
same scenario with the Rust client.
"""

import json
import ssl
import subprocess
import sys
import tempfile
import threading
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

from with_cluster import NODES, Cluster, until

NAME = "restart"


class Scenario:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.completed: list[str] = []
        self.stopped = threading.Event()
        tls = ssl.create_default_context(cafile=cluster.settings["QUORATE_CA_CERT"])
        self.http = build_opener(ProxyHandler({}), HTTPSHandler(context=tls))

    def request(self, path: str, body: object = None) -> Any:
        """Tries the nodes in turn until one answers with success."""
        headers = {"Authorization": f"Bearer {self.cluster.settings['QUORATE_TOKEN']}"}
        data = None if body is None else json.dumps(body).encode()

        def attempt() -> Any:
            for url in self.cluster.urls:
                request = Request(url + path, data, headers | {"Content-Type": "application/json"})
                with suppress(OSError, HTTPException), self.http.open(request, timeout=60) as reply:
                    return json.load(reply)
            return None

        return until(path, attempt)

    def submit(self, seconds: float) -> str:
        """The task runs for this long, or until the key `go` exists. Its lease outlasts a stall."""
        task = {
            "capabilities": [f"{NAME}.report"],
            "input": str(seconds),
            "timeouts": {"heartbeat_ms": 120_000},
            "idempotency_key": uuid.uuid4().hex,
        }
        return str(self.request("/v1/tasks", task)["id"])

    def wait(self, id: str) -> None:
        def finished() -> Any:
            task = self.request(f"/v1/tasks/{id}")
            return task.get("finished") and task

        task = until(f"task {id}", finished)
        assert (task["state"], task["attempts"]) == ("completed", 1), task
        self.completed.append(id)

    def load(self) -> None:
        while not self.stopped.is_set():
            for id in [self.submit(0.2) for _ in range(3)]:
                self.wait(id)

    def advance(self) -> None:
        target = len(self.completed) + 10
        until("more tasks to complete", lambda: len(self.completed) >= target)

    def worker(self, but_at: int = 0) -> Any:
        def listed() -> Any:
            agents = self.request(f"/v1/agents?capability={NAME}.report")["agents"]
            return next((one for one in agents if one["spec"]["node"] != but_at), None)

        return until("the worker to be at another node", listed)

    def restart(self, node: int, *, crash: bool) -> None:
        cluster, before = self.cluster, self.worker()
        process = cluster.nodes[node - 1]
        if crash:
            process.kill()
            process.wait()
        else:
            until("the drain", lambda: cluster.run("node", "drain", str(node)) is not None)
            process.terminate()
            assert process.wait() == 0, f"node {node} did not shut down cleanly"
        after = self.worker(but_at=node)
        assert (after["id"], after["incarnation"]) == (before["id"], before["incarnation"]), after
        assert self.request(f"/v1/call/{NAME}.echo?idempotent=true", "a") == "a"
        cluster.start(node - 1)
        until("the node", lambda: cluster.run("node", "drain", str(node), "--undo") is not None)
        self.advance()

    def run(self, starts: Path) -> None:
        long = self.submit(3600)
        until("the long task to start", starts.read_text)
        with ThreadPoolExecutor(2) as pool:
            loads = [pool.submit(self.load) for _ in range(2)]
            try:
                self.advance()
                for node in range(1, NODES + 1):
                    self.restart(node, crash=False)
                self.restart(self.worker()["spec"]["node"], crash=True)
            finally:
                self.stopped.set()
            for load in loads:
                load.result()
        self.cluster.run("kv", "put", f"{NAME}/go", "now")
        self.wait(long)
        runs = Counter(starts.read_text().split())
        assert runs == Counter(self.completed), f"tasks ran again: {runs - Counter(self.completed)}"
        print(f"each of {len(runs)} tasks ran once during {NODES} restarts and a crash")


def main(quorate: str, command: list[str], home: Path, stack: ExitStack) -> None:
    cluster, starts = Cluster(quorate, home, stack), home / "starts"
    line, output = [*command, NAME, '{"concurrency": 8}'], stack.enter_context(starts.open("w"))
    env = cluster.env | cluster.settings
    stack.callback(stack.enter_context(subprocess.Popen(line, env=env, stdout=output)).kill)
    try:
        Scenario(cluster).run(starts)
    except BaseException:
        cluster.print_logs()
        raise


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
        main(sys.argv[1], sys.argv[2:], Path(folder), cleanup)
