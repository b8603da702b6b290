"""The loss of a node. The workers of all languages live through the same restarts."""

import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from with_cluster import NODES, Cluster, until

from ..api import Json, expect
from ..table import cluster_case
from ..trial import Job, Trial


class Load:
    """A worker that is connected to the nodes directly, with one long task and many short ones."""

    def __init__(self, t: Trial) -> None:
        self.t = t
        t.worker(concurrency=8, QUORATE_URL=",".join(t.cluster.urls))
        self.long = t.start()
        self.started: list[str] = []
        self.completed: list[str] = []
        self.stopped = threading.Event()
        t.serve(self._direct)

    def _direct(self, job: Job) -> None:
        if job.facts["is_task"]:
            self.started.append(job.id)
            time.sleep(0.2)  # Some tasks must be running whenever a node stops.
        job.finish()

    def run(self) -> None:
        while not self.stopped.is_set():
            for id in [self.t.submit() for _ in range(4)]:
                expect(self.t.result(id), b"done")
                self.completed.append(id)

    def advance(self) -> None:
        target = len(self.completed) + 8
        self.t.until("more tasks to complete", lambda: len(self.completed) >= target)

    def agent(self, but_at: int = 0) -> Json:
        def listed() -> Json | None:
            return next((one for one in self.t.agents() if one["spec"]["node"] != but_at), None)

        return self.t.until(f"the {self.t.language} worker to be at another node", listed)

    def assert_moved(self, before: Json, node: int) -> None:
        after = self.agent(but_at=node)
        expect((after["id"], after["incarnation"]), (before["id"], before["incarnation"]))
        call = f"/v1/call/plain?idempotent=true&namespace={self.t.namespace}"
        expect(self.t.api.send("POST", call, b"", "text/plain"), b"done")


def restart(cluster: Cluster, loads: list[Load], node: int, *, crash: bool) -> None:
    agents, process = [load.agent() for load in loads], cluster.nodes[node - 1]
    timeout = loads[0].t.timeout
    if crash:
        process.kill()
        process.wait(timeout)
    else:
        until("the drain", lambda: cluster.run("node", "drain", str(node)) is not None)
        process.terminate()
        assert process.wait(timeout) == 0, f"node {node} did not shut down cleanly"
    for load, before in zip(loads, agents, strict=True):
        load.assert_moved(before, node)
    cluster.start(node - 1)
    until("the node", lambda: cluster.run("node", "drain", str(node), "--undo") is not None)
    for load in loads:
        load.advance()


@cluster_case
def no_task_runs_twice_during_restarts_and_a_crash(cluster: Cluster, trials: list[Trial]) -> None:
    loads = [Load(t) for t in trials]
    with ThreadPoolExecutor(len(loads)) as pool:
        running = [pool.submit(load.run) for load in loads]
        try:
            for load in loads:
                load.advance()
            for node in range(1, NODES + 1):
                restart(cluster, loads, node, crash=False)
            for node in {load.agent()["spec"]["node"] for load in loads}:
                restart(cluster, loads, node, crash=True)
        finally:
            for load in loads:
                load.stopped.set()
            for one in running:
                one.result()
    for load in loads:
        load.t.complete(load.long)
        expect(Counter(load.started) - Counter(load.completed), Counter())
