"""A step with `once` starts once. Any end without an outcome waits for an operator's answer."""

from signal import SIGKILL

from ..api import expect
from ..runs import Run, assert_idle, deploy, fail
from ..table import NO_PROCESS, case
from ..trial import Job, Trial


def paying(t: Trial) -> tuple[Run, Job]:
    run = Run.submit(t, "transfer")
    run.finish_steps("quote")
    payment = run.step("pay")
    assert "$once/pay" in run.journal(), "the function has started before its note was stored"
    return run, payment


def await_doubt(run: Run, *steps: str) -> str:
    paused = run.await_pause("in doubt", f"quorate task retry {run.id} --from")
    expect(paused["run"]["in_doubt"], list(steps))
    return str(paused["error"])


@case()
def exception_pauses_until_a_retry_names_the_step(t: Trial) -> None:
    old = t.worker()
    run, payment = paying(t)
    fail(payment)
    assert "the service is down" in await_doubt(run, "pay")

    deploy(t, old)
    counts = t.api.json("POST", f"/v1/tasks:retry?namespace={t.namespace}&paused=true")
    expect((counts["count"], counts["skipped"]), (0, 1))
    expect(t.open("POST", f"/v1/tasks/{run.id}/retry").response.status, 409)
    assert_idle(t)

    run.retry(from_step="pay")
    run.finish_steps("pay", "mail")
    expect(run.result(), "done")


@case()
def supplied_result_reaches_the_handler(t: Trial) -> None:
    t.worker()
    run, payment = paying(t)
    payment.send("retry-later", 10)
    await_doubt(run, "pay")

    run.supply("pay", "receipt 7")
    run.finish_steps("mail")
    expect(run.result(), "receipt 7")


@case(hosted=NO_PROCESS)
def crash_pauses_even_a_run_that_never_pauses(t: Trial) -> None:
    worker = t.worker(option="fail")
    run, _payment = paying(t)
    worker.signal(SIGKILL)

    # A registration under the same name ends the leases of the killed worker.
    t.worker(name=worker.name, option="fail")
    await_doubt(run, "pay")


@case()
def timeout_leaves_the_step_in_doubt(t: Trial) -> None:
    """The function must start within its timeout, even on a stalled machine."""
    t.worker()
    run = Run.submit(t, "hasty-transfer")
    run.step("pay")
    assert "took longer" in await_doubt(run, "pay")


@case()
def own_permanent_error_is_an_outcome(t: Trial) -> None:
    t.worker()
    run, payment = paying(t)
    payment.send("raise", ["permanent", "card declined"])

    # The replay gets the recorded failure.
    run.step("decline").send("retry-later", 10)
    run.finish_steps("decline")
    expect(run.result(), "declined")


@case()
def retry_from_an_earlier_step_does_not_repeat_it(t: Trial) -> None:
    t.worker()
    run, payment = paying(t)
    payment.finish()
    run.step("mail").send("raise", ["permanent", "no such address"])
    run.await_end("dead-letter")

    run.retry(from_step="quote")
    run.finish_steps("quote")
    await_doubt(run, "pay")
    run.supply("pay", "receipt 7")
    run.finish_steps("mail")
    expect(run.result(), "receipt 7")


@case()
def each_concurrent_step_needs_its_own_answer(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "transfers")
    for payment in [t.job(run.id), t.job(run.id)]:
        fail(payment)
    await_doubt(run, "pay-0", "pay-1")

    run.retry(from_step="pay-1")
    await_doubt(run, "pay-0")
    run.supply("pay-0", "receipt 7")
    run.finish_steps("pay-1")
    expect(run.result(), "done")


@case()
def cancel_tells_the_compensation_of_the_doubt(t: Trial) -> None:
    t.worker()
    run, payment = paying(t)
    fail(payment)
    await_doubt(run, "pay")

    run.cancel()
    run.finish_steps("undo-pay")
    run.await_end("cancelled")


@case()
def quick_failure_of_another_step_leaves_no_doubt(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "quoted-transfer", retry={"backoff_ms": 1})
    run.finish_steps("pay")
    expect(run.result(), "done")
