"""Fixed workflows, which `trial.py` describes. The checker in `replay` runs random ones."""

import time
from signal import SIGCONT, SIGSTOP, SIGTERM

from ..api import Json, expect
from ..proxy import Fault, Request, problem
from ..table import NO_BATCHES, NO_NETWORK, case
from ..trial import Job, Trial, Worker

HOUR_MS = 3_600_000


def step(t: Trial, id: str, name: str) -> Job:
    """Waits for the next handler, which must be the function of this step."""
    job = t.job(id)
    expect(job.step, name)
    return job


def signal(t: Trial, id: str, name: str) -> None:
    t.api.json("PUT", f"/v1/tasks/{id}/signals/{name}", {"value": name})


def await_suspension(t: Trial, id: str, on: str) -> None:
    t.until(f"a wait for {on}", lambda: on in (t.task(id).get("waiting") or {}).get("on", []))


def journal(t: Trial, id: str) -> dict[str, Json]:
    entries = t.api.json("GET", f"/v1/tasks/{id}/journal")["entries"]
    return {entry["name"]: entry for entry in entries}


@case()
def race_keeps_its_first_winner(t: Trial) -> None:
    t.worker()
    id = t.submit("workflow", b"race")
    await_suspension(t, id, "reject")
    signal(t, id, "reject")
    step(t, id, "on-reject").finish()

    # The replay finds both signals, and asks for the later one first.
    await_suspension(t, id, "close")
    signal(t, id, "approve")
    signal(t, id, "close")
    expect(t.result(id, attempts=None), b"reject")


@case(hosted=NO_NETWORK)
def attempt_without_a_lease_acts_on_nothing_that_it_reads(t: Trial) -> None:
    """In the next attempt, the step may win the race."""
    t.worker()
    id = t.submit("workflow", b"skip")
    step(t, id, "slow")
    # The worker now has nothing to write, and only reads and renews.
    t.await_requests("read-journal", 2)

    t.proxy.rule = lambda request: problem(503, "unavailable") if request.kind == "renew" else None
    deferral = {"token": t.task(id)["lease"]["token"], "delay_ms": HOUR_MS, "reason": "a test"}
    t.api.json("POST", f"/v1/tasks/{id}/defer", deferral)
    signal(t, id, "skip")

    # The worker reads once a second. No event shows that it has decided to do nothing.
    deadline = time.monotonic() + 3
    while time.monotonic() < deadline:
        assert not t.next_job(), "a step began after the lease had ended"


@case()
def cancel_during_a_step_stops_the_next_spawn(t: Trial) -> None:
    t.worker()
    id = t.submit("workflow", b"order")
    charge = step(t, id, "charge")
    t.api.json("POST", f"/v1/tasks/{id}/cancel?grace_ms={HOUR_MS}")
    charge.finish()

    step(t, id, "refund").finish()
    t.await_state(id, "cancelled")
    expect({"charge", "ship", "refund"} & journal(t, id).keys(), {"charge", "refund"})


@case()
def signal_with_the_name_of_a_later_step_breaks_nothing(t: Trial) -> None:
    t.worker()
    id = t.submit("workflow", b"upload")
    upload = step(t, id, "upload")
    signal(t, id, "tidy")
    upload.finish()

    t.complete(step(t, id, "tidy"))
    expect(journal(t, id)["tidy"]["kind"], "step")


@case()
def retry_later_defers_without_running_the_cleanup(t: Trial) -> None:
    t.worker()
    id = t.submit("workflow", b"upload", retry={"attempts_max": 1})
    step(t, id, "upload").send("retry-later", 10)

    step(t, id, "upload").finish()
    t.complete(step(t, id, "tidy"), attempts=2)
    expect(t.task(id)["failures"], 0)


@case()
def draining_worker_hands_over_between_steps(t: Trial) -> None:
    draining = t.worker()
    id = t.submit("workflow", b"upload", retry={"attempts_max": 1})
    upload = step(t, id, "upload")
    successor = t.worker()
    t.until("the successor", lambda: [one["status"] for one in t.agents()] == ["up", "up"])

    draining.signal(SIGTERM)
    t.await_requests("renew", 4)
    upload.finish()

    tidy = step(t, id, "tidy")
    # A lookup that times out finds no successor.
    assert tidy.worker == successor.name or t.proxy.saw_slow_node, "a step began during the drain"
    t.complete(tidy, attempts=None)
    expect((t.exit_status(draining), t.task(id)["failures"]), (0, 0))


@case(hosted="a hosted worker hands over when its node drains it, and looks for no successor")
def draining_worker_without_a_successor_finishes_a_short_run(t: Trial) -> None:
    worker = t.worker()
    id = t.submit("workflow", b"upload")
    upload = step(t, id, "upload")
    worker.signal(SIGTERM)
    t.await_requests("renew", 2)

    upload.finish()
    t.complete(step(t, id, "tidy"))
    expect(t.exit_status(worker), 0)


@case()
def retry_from_a_step_repeats_it_and_its_cleanup(t: Trial) -> None:
    t.worker()
    id = t.submit("workflow", b"upload", retry={"attempts_max": 1})
    step(t, id, "upload").send("raise", ["error", "the disk is full"])
    step(t, id, "tidy").finish()
    error = t.await_state(id, "dead-letter")["error"]
    assert "the disk is full" in error and "--from upload" in error, error

    t.api.json("POST", f"/v1/tasks/{id}/retry?from=upload")
    step(t, id, "upload").finish()
    t.complete(step(t, id, "tidy"), attempts=None)


@case(hosted=NO_NETWORK)
def lease_carries_a_short_journal(t: Trial) -> None:
    t.worker()
    id = t.submit("workflow", b"upload")
    step(t, id, "upload").finish()
    step(t, id, "tidy").send("retry-later", 0)

    t.complete(step(t, id, "tidy"), attempts=2)
    # A worker gives up on a slow node, and the lease then comes again without its journal.
    assert t.proxy.saw_slow_node or not t.proxy.requests("read-journal"), "the journal was read"


def finish_together(worker: Worker, jobs: list[Job]) -> None:
    """A worker that runs could report each job before the suite has finished the next."""
    worker.process.send_signal(SIGSTOP)
    for job in jobs:
        job.finish()
    worker.process.send_signal(SIGCONT)


def run_steps_together(t: Trial) -> None:
    """Ends steps and plain tasks at the same moment, so that their reports are merged."""
    worker = t.worker(concurrency=16)
    ids = [t.submit("workflow", b"upload") for _ in range(8)] + [t.submit() for _ in range(8)]
    finish_together(worker, [t.job() for _ in ids])

    last_steps = [t.job() for _ in range(8)]
    expect({job.step for job in last_steps}, {"tidy"})
    finish_together(worker, last_steps)
    expect({t.result(id) for id in ids}, {b"done"})


@case(hosted=NO_BATCHES)
def concurrent_steps_share_requests(t: Trial) -> None:
    run_steps_together(t)
    alone = len(t.proxy.requests("write-journal"))
    assert alone < 16, f"16 steps took {alone} requests of their own"


@case(hosted=NO_BATCHES)
def steps_reach_a_node_that_refuses_writes_in_an_exchange(t: Trial) -> None:
    def older_node(request: Request) -> Fault | None:
        has_writes = request.kind == "exchange" and "writes" in request.json()
        return problem(400, "invalid") if has_writes else None

    t.proxy.rule = older_node
    run_steps_together(t)
