"""Leaves runs suspended with the released binary and client, and finishes them with today's.

Usage: upgrade.py RELEASED_BINARY BINARY RELEASED_WORKER WORKER

Each worker is the command line of an interpreter of the replay checker. The released one serves two
deploys, in one namespace with the options `version` and `on_failure`, and in another without. The
node is then replaced, and its feature level raised. Today's worker has no options.
"""

import json
import os
import shlex
import subprocess
import sys
import tempfile
import urllib.request
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from dev_node import one_node
from replay.programs import Node
from with_cluster import until

HOUR_MS = 3_600_000
PLAIN = "without-options"
PAUSING = "with-options"
# Every run emits these.
EVENTS = ["a", "b", "c", "d"]


def leaves(*words: str) -> list[Node]:
    """Each word is `OP:NAME`. A sleep lasts an hour, and a child that is only spawned fails."""
    pairs = (word.split(":") for word in words)
    return [
        Node(op, 0, HOUR_MS if op == "sleep" else 0, flag=op == "spawn", name=name)
        for op, name in pairs
    ]


def sequence(text: str) -> Node:
    return Node("sequence", 0, parts=leaves(*text.split()))


@dataclass(frozen=True)
class Case:
    """A run waits for `first` in the first deploy, and ends after today's worker has got `last`."""

    name: str
    # For the two deploys of the released worker, and for today's.
    programs: list[Node]
    steps: str
    namespaces: tuple[str, ...] = (PLAIN, PAUSING)
    capabilities: tuple[str, ...] = ("changing", "turn")
    is_cancelled: bool = False
    # Whether the second deploy pauses the run, instead of taking it to `last`.
    is_paused: bool = False


ORIGINAL = sequence(
    "emit:a step:one emit:b signal:first step:two emit:c signal:last step:end emit:d"
)
RENAMED = sequence(
    "emit:a step:new emit:b signal:first step:two emit:c signal:last step:end emit:d"
)
NO_APPROVAL = sequence("emit:a step:one emit:b step:two emit:c signal:last step:end emit:d")
WITH_TIMER = Node(
    "sequence",
    0,
    parts=[*ORIGINAL.parts[:3], Node("race", 0, parts=leaves("sleep:timer", "signal:first"))],
)
FORGETFUL = Node("sequence", 0, parts=[*leaves("spawn:receipt"), ORIGINAL])
COMPENSATING = Node(
    "compensate",
    0,
    parts=[
        sequence("emit:a step:one emit:b signal:first signal:never"),
        sequence("step:undo emit:c signal:last step:end emit:d"),
    ],
)

CASES = [
    Case("waits", [ORIGINAL] * 3, "one two end"),
    Case("has an unawaited child", [FORGETFUL] * 3, "one two end"),
    Case("compensates", [COMPENSATING] * 3, "one undo end", is_cancelled=True),
    Case(
        "has diverged and gone on",
        [ORIGINAL, RENAMED, RENAMED],
        "one new two end",
        namespaces=(PLAIN,),
        capabilities=("changing",),
    ),
    Case(
        "has skipped a signal",
        [ORIGINAL, NO_APPROVAL, NO_APPROVAL],
        "one two end",
        namespaces=(PLAIN,),
        capabilities=("changing",),
    ),
    Case(
        "has skipped a sleep",
        [WITH_TIMER, ORIGINAL, ORIGINAL],
        "one two end",
        namespaces=(PLAIN,),
    ),
    Case(
        "is paused at a divergence",
        [ORIGINAL, RENAMED, ORIGINAL],
        "one two end",
        namespaces=(PAUSING,),
        is_paused=True,
    ),
]


@dataclass(frozen=True)
class Api:
    url: str
    token: str

    def text(self, method: str, path: str, body: object = None) -> str:
        data = None if body is None else json.dumps(body).encode()
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        request = urllib.request.Request(self.url + path, data, headers, method=method)
        with urllib.request.urlopen(request, timeout=120) as response:
            return str(response.read().decode())

    def json(self, method: str, path: str, body: object = None) -> Any:
        return json.loads(self.text(method, path, body) or "null")

    def env(self, **settings: str) -> dict[str, str]:
        env = {name: it for name, it in os.environ.items() if not name.startswith("QUORATE_")}
        return env | {"QUORATE_URL": self.url, "QUORATE_TOKEN": self.token} | settings


@dataclass(frozen=True)
class Run:
    case: Case
    id: str
    title: str

    def task(self, api: Api) -> Any:
        return api.json("GET", f"/v1/tasks/{self.id}")

    def signal(self, api: Api, name: str) -> None:
        api.json("PUT", f"/v1/tasks/{self.id}/signals/{name}", {"value": name})

    def await_signal(self, api: Api, name: str) -> None:
        def waits() -> bool:
            task = self.task(api)
            assert not task.get("finished"), f"{self.title}: {task}"
            return name in (task.get("waiting") or {}).get("on", [])

        until(f"{self.title}: the wait for {name}", waits)

    def await_pause(self, api: Api) -> None:
        until(f"{self.title}: the pause", lambda: "paused" in self.task(api).get("run", {}))


@contextmanager
def serving(api: Api, command: list[str], deploy: int, log: Path) -> Iterator[None]:
    """Runs a worker in each namespace, and then drains them."""
    workers = []
    with log.open("a") as output:
        for namespace in (PLAIN, PAUSING):
            env = api.env(QUORATE_NAMESPACE=namespace, REPLAY_DEPLOY=str(deploy))
            if namespace == PAUSING and deploy < 2:
                env["REPLAY_VERSION"] = f"v{deploy}"
            workers.append(subprocess.Popen(command, env=env, stdout=output))
    try:
        yield
    finally:
        for worker in workers:
            worker.terminate()
        for worker in workers:
            worker.wait()


def submit(api: Api) -> Iterator[Run]:
    for case in CASES:
        programs = json.dumps([asdict(program) for program in case.programs])
        for namespace in case.namespaces:
            for capability in case.capabilities:
                task = {"namespace": namespace, "capabilities": [capability], "input": programs}
                if capability == "turn":
                    task["session"] = case.name.replace(" ", "-")
                id = api.json("POST", "/v1/tasks", task)["id"]
                yield Run(case, id, f"the {capability} run {namespace} that {case.name}")


def suspend(api: Api, worker: list[str], log: Path) -> list[Run]:
    with serving(api, worker, 0, log):
        runs = list(submit(api))
        for run in runs:
            run.await_signal(api, "first")

    with serving(api, worker, 1, log):
        for run in runs:
            if run.case.is_cancelled:
                api.json("POST", f"/v1/tasks/{run.id}/cancel?grace_ms={HOUR_MS}")
            else:
                run.signal(api, "first")
        for run in runs:
            if run.case.is_paused:
                run.await_pause(api)
            else:
                run.await_signal(api, "last")
    return runs


def raise_level(api: Api, binary: str, worker: list[str]) -> None:
    """Until then, today's worker must say what it needs, and stop."""
    env = api.env(QUORATE_NAMESPACE=PLAIN)
    refused = subprocess.run(
        worker, env=env, capture_output=True, text=True, timeout=120, check=False
    )
    assert refused.returncode and "feature-level raise" in refused.stderr, refused.stderr

    subprocess.run([binary, "cluster", "feature-level", "raise"], env=api.env(), check=True)


def finish(api: Api, runs: list[Run], worker: list[str], log: Path) -> None:
    # A real upgrade takes longer than the minute that a new run has to react to its cancel.
    for namespace in (PLAIN, PAUSING):
        api.json("POST", f"/v1/tasks:skip-time?namespace={namespace}&ms=120000")

    with serving(api, worker, 2, log):
        for run in runs:
            run.await_signal(api, "last")
            run.signal(api, "last")

        def have_stopped() -> bool:
            tasks = [run.task(api) for run in runs]
            return all(task.get("finished") or "paused" in task.get("run", {}) for task in tasks)

        until("the runs to end", have_stopped)


def stored_events(api: Api, run: Run) -> list[str]:
    lines = api.text("GET", f"/v1/tasks/{run.id}/events?follow=false").splitlines()
    events = [json.loads(line[5:]) for line in lines if line.startswith("data:")]
    return [json.loads(event["data"]["text"]) for event in events if event["kind"] == "data"]


def differences(api: Api, run: Run, log: Path) -> Iterator[str]:
    task = run.task(api)
    state = "cancelled" if run.case.is_cancelled else "completed"
    if task["state"] != state:
        yield f"it is {task['state']}: {task.get('error')}"
    if run.case.is_cancelled and task["run"]["cancel"].get("outcome") != "compensated":
        yield f"its cancel is {task['run']['cancel']}"

    lines = map(json.loads, log.read_text().splitlines())
    steps = Counter(name for id, _, kind, name, _ in lines if (id, kind) == (run.id, "run"))
    if steps != Counter(run.case.steps.split()):
        yield f"it ran the steps {dict(steps)}"
    if (events := stored_events(api, run)) != EVENTS:
        yield f"it has the events {events}"


def main(released_binary: str, binary: str, released_worker: str, worker: str, home: Path) -> int:
    log = home / "workers.log"
    with one_node(released_binary, home, []) as node:
        runs = suspend(Api(*node), shlex.split(released_worker), log)

    with one_node(binary, home, []) as node:
        api = Api(*node)
        raise_level(api, binary, shlex.split(worker))
        finish(api, runs, shlex.split(worker), log)
        errors = [f"{run.title}: {one}" for run in runs for one in differences(api, run, log)]

    print(*errors, f"upgrade: {len(runs)} runs, {len(errors)} errors", sep="\n")
    return 1 if errors else 0


if __name__ == "__main__":
    if len(sys.argv) != 5:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory(prefix="quorate-upgrade-") as folder:
        sys.exit(main(sys.argv[1], sys.argv[2], sys.argv[3], sys.argv[4], Path(folder)))
