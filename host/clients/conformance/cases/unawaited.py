"""Children and steps that a handler starts, and never awaits."""

from ..api import expect
from ..runs import Run, fail
from ..table import case
from ..trial import Job, Trial

RECEIPTS = 10
STARTS_AT_ONCE = "a step starts when it is created"


def start_receipt(t: Trial) -> tuple[Run, Job, Job]:
    """Returns the run, its step and its child."""
    t.worker()
    run = Run.submit(t, "receipt")
    jobs = {job.step: job for job in (t.job(), t.job())}
    return run, jobs["charge"], jobs[None]


@case()
def parent_waits_for_its_children_without_a_slot(t: Trial) -> None:
    t.worker(concurrency=1)
    run = Run.submit(t, "receipts")
    for _ in range(RECEIPTS):
        receipt = t.job()
        assert not run.task().get("finished"), "the parent has ended before its children"
        t.complete(receipt)
    expect(run.result(), "done")


@case()
def failed_child_pauses_its_parent(t: Trial) -> None:
    run, charge, receipt = start_receipt(t)
    charge.finish()
    run.await_suspension("receipt")
    fail(receipt)
    for _ in range(2):
        fail(t.job(receipt.id))
    run.await_pause("receipt")

    run.retry()
    t.job(receipt.id).finish()
    expect(run.result(), "done")


@case()
def child_that_fails_for_good_pauses_its_parent(t: Trial) -> None:
    run, charge, receipt = start_receipt(t)
    receipt.send("raise", ["permanent", "no such address"])
    t.await_state(receipt.id, "dead-letter")
    charge.finish()
    run.await_pause("receipt", "no such address")


@case()
def failed_parent_does_not_wait(t: Trial) -> None:
    run, charge, receipt = start_receipt(t)
    receipt.do("await-cancel")
    charge.send("raise", ["permanent", "card declined"])
    run.await_end("dead-letter")
    t.await_state(receipt.id, "cancelled")


@case()
def cancelled_parent_does_not_wait(t: Trial) -> None:
    run, charge, receipt = start_receipt(t)
    receipt.do("await-cancel")
    charge.finish()
    run.await_suspension("receipt")
    run.cancel()
    t.await_state(receipt.id, "cancelled")
    run.await_end("cancelled")


@case()
def loser_of_a_race_is_cancelled(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "tender")
    winner, loser = t.job(), t.job()
    loser.do("await-cancel")
    winner.finish()
    expect(run.result(), "done")
    t.await_state(loser.id, "cancelled")


@case(typescript=STARTS_AT_ONCE)
def step_that_never_started_pauses_the_run(t: Trial) -> None:
    t.worker()
    Run.submit(t, "forgetful").await_pause("mail", "await")


@case(python="a step starts when it is awaited", rust="a step starts when it is awaited")
def step_that_has_started_is_recorded(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "forgetful")
    run.finish_steps("mail")
    expect(run.result(), "done")
    assert "mail" in run.journal()
