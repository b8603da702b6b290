"""A value comes back equal or is refused, and so is an argument or a job that makes no sense."""

import json

from ..api import expect
from ..runs import Run
from ..table import case
from ..trial import Trial

TYPED = "its types rule these arguments out"
BAD_DURATIONS = [
    "false-duration",
    "true-duration",
    "nan-duration",
    "false-timeout",
    "zero-deadline",
]
LOSSY_VALUES = {
    "python": ["nan-input", "set-input", "nan-key", "set-key"],
    "typescript": ["nan-input", "set-input", "map-input", "nan-key", "set-key", "map-key"],
}


def assert_refused(t: Trial, misuses: list[str]) -> None:
    t.worker()
    job = t.start()
    for misuse in misuses:
        assert job.do("misuse", misuse)["end"], f"{misuse} was accepted"

    tasks = t.api.json("GET", f"/v1/tasks?namespace={t.namespace}")["tasks"]
    expect([task["id"] for task in tasks], [job.id])


@case()
def step_gives_back_an_equal_value_also_in_a_replay(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "values")
    t.until("the wait", lambda: run.task().keys() & {"waiting", "finished"})
    expect(run.task().get("result"), None)
    run.signal("replay")
    expect(run.result(), "equal")


@case()
def state_counts_by_integer_keys(t: Trial) -> None:
    t.worker()
    for count in (1, 2, 3):
        expect(Run.send(t, "count").result(), f"counted {count}")


@case(rust="inputs and the values of keys are bytes")
def value_that_json_would_lose_is_refused(t: Trial) -> None:
    assert_refused(t, LOSSY_VALUES[t.language])


@case(rust=TYPED)
def invalid_duration_is_refused(t: Trial) -> None:
    assert_refused(t, BAD_DURATIONS)


def broadcast_path(t: Trial) -> str:
    return f"/v1/swarms/all/broadcast?namespace={t.namespace}&deadline_ms=120000&replies=true"


@case()
def job_without_a_capability_is_refused(t: Trial) -> None:
    t.worker()
    refused = Run(t, t.submit(capabilities=[])).await_end("dead-letter")
    expect(refused["attempts"], 1)

    broadcast = t.open("POST", broadcast_path(t), b"")
    # A node or the worker may refuse it, and the answer has the reason either way.
    for error in (refused["error"], broadcast.read().decode()):
        assert all(name in error for name in ("plain", "generator", "workflow")), error


@case()
def job_without_a_capability_goes_to_the_only_handler(t: Trial) -> None:
    t.worker(option="one-handler")
    t.complete(t.start(capabilities=[]))

    broadcast = t.open("POST", broadcast_path(t), b"")
    t.job().finish()
    expect([one["result"] for one in json.loads(broadcast.read())["replies"]], [{"text": "done"}])
