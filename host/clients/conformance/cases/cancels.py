"""A cancel without options lets a run compensate."""

from ..api import expect
from ..runs import SLOW_RETRIES, Run, assert_idle, deploy, fail, retire, stored_events
from ..table import case, hosted_case
from ..trial import Trial
from .deploys import await_divergence, paid_order, roll_back
from .reading import END, start_reader

NO_SUCH_CLASS = "only Python has a `catch` for ordinary errors alone"


def compensate(run: Run) -> None:
    run.finish_steps("undo")
    expect(run.await_end("cancelled")["run"]["cancel"]["outcome"], "compensated")


@case()
def waiting_run_compensates(t: Trial) -> None:
    t.worker()
    run = paid_order(t)
    run.cancel()
    compensate(run)


@case()
def cancel_after_a_renamed_step_compensates_after_the_rollback(t: Trial) -> None:
    old = t.worker()
    run = paid_order(t, "trip")
    changed = deploy(t, old, "renamed-payment")
    run.cancel()
    await_divergence(run, "charge")
    expect([name for name in run.journal() if name.startswith(("$interrupted", "$doubt"))], [])

    roll_back(t, changed)
    compensate(run)


@case()
def failing_compensation_outlasts_a_renamed_step(t: Trial) -> None:
    old = t.worker()
    run = Run.submit(t, "trip", retry=SLOW_RETRIES)
    run.finish_steps("charge")
    run.await_suspension("approval")
    run.cancel()
    run.fail_until_paused("undo")

    changed = deploy(t, old, "renamed-payment")
    t.until("the divergence", lambda: "diverged" in (run.task().get("error") or ""))

    roll_back(t, changed)
    compensate(run)


@case()
def cancel_waits_for_the_native_timer_of_a_replay(t: Trial) -> None:
    old = t.worker()
    run = Run.submit(t, "hasty-trip")
    steps = [t.job(run.id), t.job(run.id)]
    for step in steps:
        step.finish()
    run.finish_steps("charge")
    run.await_entry("approval")
    retire(t, old)
    run.cancel()

    t.worker()
    compensate(run)


@case()
def run_in_its_first_step_compensates(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "purchase")
    charge = run.step("charge")
    run.cancel()
    run.await_entry("$running/charge")

    charge.finish()
    compensate(run)


@case()
def denied_order_whose_refund_is_failing_compensates(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "purchase", retry=SLOW_RETRIES)
    run.finish_steps("charge")
    run.await_suspension("approval")
    run.signal("approval", "no")
    fail(run.step("refund"))
    t.await_state(run.id, "retrying")

    run.cancel()
    compensate(run)


@case()
def order_that_was_denied_before_it_began_compensates(t: Trial) -> None:
    run = Run.submit(t, "purchase")
    run.signal("approval", "no")
    t.worker()
    charge = run.step("charge")
    run.await_entry("$running/charge")
    run.cancel()

    charge.finish()
    compensate(run)


@case()
def order_that_is_denied_and_cancelled_without_a_worker_compensates(t: Trial) -> None:
    worker = t.worker()
    run = paid_order(t)
    retire(t, worker)
    run.signal("approval", "no")
    run.cancel()

    t.worker()
    compensate(run)


@case()
def cancel_does_not_change_the_winner_of_a_race(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "race", retry=SLOW_RETRIES)
    run.await_suspension("approve")
    run.signal("approve")
    fail(run.step("on-approve"))
    t.await_state(run.id, "retrying")
    run.signal("reject")

    run.cancel()
    run.await_end("cancelled")
    journal = run.journal()
    assert journal["approve"]["seq"] < journal["reject"]["seq"], journal


@hosted_case
def run_whose_first_step_blocks_the_sandbox_compensates(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "purchase")
    charge = run.step("charge")
    charge.send("block", 5)
    run.cancel()

    charge.finish()
    compensate(run)


@case()
def attached_child_compensates(t: Trial) -> None:
    t.worker()
    parent = Run.submit(t, "delegate")
    child = Run(t, parent.await_entry("purchase")["task"])
    child.finish_steps("charge")
    child.await_suspension("approval")

    parent.cancel()
    compensate(child)
    parent.await_end("cancelled")


@case()
def failing_compensation_pauses_and_is_resumed(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "purchase", retry=SLOW_RETRIES)
    run.finish_steps("charge")
    run.await_suspension("approval")
    run.cancel()
    expect(run.fail_until_paused("undo")["run"]["failing"]["step"], "undo")

    run.retry()
    compensate(run)


@case(each_style=True)
def running_plain_task_is_cancelled(t: Trial) -> None:
    t.worker()
    job = t.start()
    job.do("await-cancel")
    Run(t, job.id).cancel()
    job.await_stop()
    t.await_state(job.id, "cancelled")


@case()
def client_compensates_unless_its_grace_is_zero(t: Trial) -> None:
    reader, proxy = start_reader(t)
    run = paid_order(t)
    expect(reader.do("cancel", [proxy.urls[0], run.id, None]), END)
    compensate(run)

    run = paid_order(t)
    expect(reader.do("cancel", [proxy.urls[0], run.id, 0]), END)
    run.await_end("cancelled")


@case()
def turn_that_is_cancelled_in_its_first_step_keeps_its_message(t: Trial) -> None:
    t.worker()
    run = Run.send(t, "purchase")
    charge = run.step("charge")
    run.await_entry("$running/charge")
    t.cancel(run.id)
    charge.finish()
    run.await_end("cancelled")
    expect(stored_events(t), ["purchase"])


@case()
def turn_that_compensates_has_its_message_once(t: Trial) -> None:
    t.worker()
    run = Run.send(t, "purchase")
    charge = run.step("charge")
    run.cancel()
    charge.finish()
    compensate(run)
    expect(stored_events(t), ["purchase"])


@case(typescript=NO_SUCH_CLASS, rust=NO_SUCH_CLASS)
def except_exception_does_not_swallow_a_stop(t: Trial) -> None:
    t.worker()
    run = Run.send(t, "mailer")
    run.finish_steps("mail-0")
    running = run.step("mail-1")
    run.stop()
    running.finish()
    run.await_end("cancelled")


@case()
def handler_that_swallows_a_cancel_pauses_a_minute_later(t: Trial) -> None:
    old = t.worker()
    run = Run.submit(t, "stubborn")
    run.finish_steps("mail-0")
    run.await_suspension("next-0")
    run.cancel()
    run.finish_steps("mail-1")
    run.await_suspension("next-1")

    run.skip_sleep("next-1")
    paused = run.await_pause("cancel")
    assert paused["run"].get("until_retry"), paused

    deploy(t, old)
    t.complete(t.start())
    assert_idle(t)
    expect(run.task()["attempts"], paused["attempts"])
