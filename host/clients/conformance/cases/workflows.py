"""Fixed workflows, which `runs.py` describes. The checker in `replay` runs random ones."""

import time
from signal import SIGCONT, SIGSTOP, SIGTERM

from ..api import expect
from ..faults import problem
from ..runs import HOUR_MS, Run
from ..table import NO_BATCHES, NO_NETWORK, case
from ..trial import Job, Trial, Worker


@case()
def race_keeps_its_first_winner(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "race")
    run.await_suspension("reject")
    run.signal("reject")
    run.step("on-reject").finish()

    # The replay finds both signals, and asks for the later one first.
    run.await_suspension("close")
    run.signal("approve")
    run.signal("close")
    expect(t.result(run.id, attempts=None), b"reject")


@case(hosted=NO_NETWORK)
def attempt_without_a_lease_acts_on_nothing_that_it_reads(t: Trial) -> None:
    """In the next attempt, the step may win the race."""
    t.worker()
    run = Run.submit(t, "skip")
    run.step("slow")
    # The worker now has nothing to write, and only reads and renews.
    t.await_requests("read-journal", 2)

    t.proxy.rule = lambda request: problem(503, "unavailable") if request.kind == "renew" else None
    deferral = {"token": t.task(run.id)["lease"]["token"], "delay_ms": HOUR_MS, "reason": "a test"}
    t.api.json("POST", f"/v1/tasks/{run.id}/defer", deferral)
    run.signal("skip")

    # The worker reads once a second. No event shows that it has decided to do nothing.
    deadline = time.monotonic() + 3
    while time.monotonic() < deadline:
        assert not t.next_job(), "a step began after the lease had ended"


@case()
def cancel_during_a_step_stops_the_next_spawn(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "order")
    charge = run.step("charge")
    t.api.json("POST", f"/v1/tasks/{run.id}/cancel?grace_ms={HOUR_MS}")
    charge.finish()

    run.step("refund").finish()
    t.await_state(run.id, "cancelled")
    expect({"charge", "ship", "refund"} & run.journal().keys(), {"charge", "refund"})


@case()
def signal_with_the_name_of_a_later_step_breaks_nothing(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "upload")
    upload = run.step("upload")
    run.signal("tidy")
    upload.finish()

    t.complete(run.step("tidy"))
    expect(run.journal()["tidy"]["kind"], "step")


@case()
def retry_later_defers_without_running_the_cleanup(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "upload", retry={"attempts_max": 1})
    run.step("upload").send("retry-later", 10)

    run.step("upload").finish()
    t.complete(run.step("tidy"), attempts=2)
    expect(t.task(run.id)["failures"], 0)


@case()
def draining_worker_hands_over_between_steps(t: Trial) -> None:
    draining = t.worker()
    run = Run.submit(t, "upload", retry={"attempts_max": 1})
    upload = run.step("upload")
    successor = t.worker()
    t.until("the successor", lambda: [one["status"] for one in t.agents()] == ["up", "up"])

    draining.signal(SIGTERM)
    t.await_requests("renew", 4)
    upload.finish()

    tidy = run.step("tidy")
    # A lookup that times out finds no successor.
    assert tidy.worker == successor.name or t.proxy.saw_slow_node, "a step began during the drain"
    t.complete(tidy, attempts=None)
    expect((t.exit_status(draining), t.task(run.id)["failures"]), (0, 0))


@case(hosted="a hosted worker hands over when its node drains it, and looks for no successor")
def draining_worker_without_a_successor_finishes_a_short_run(t: Trial) -> None:
    worker = t.worker()
    run = Run.submit(t, "upload")
    upload = run.step("upload")
    worker.signal(SIGTERM)
    t.await_requests("renew", 2)

    upload.finish()
    t.complete(run.step("tidy"))
    expect(t.exit_status(worker), 0)


@case()
def retry_from_a_step_repeats_it_and_its_cleanup(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "upload")
    run.step("upload").send("raise", ["error", "the disk is full"])
    run.step("tidy").finish()
    run.await_pause("the disk is full", "--from upload")

    run.retry("upload")
    run.step("upload").finish()
    t.complete(run.step("tidy"), attempts=None)


@case(hosted=NO_NETWORK)
def lease_carries_a_short_journal(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "upload")
    run.step("upload").finish()
    run.step("tidy").send("retry-later", 0)

    t.complete(run.step("tidy"), attempts=2)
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
