"""Runs that fail, on workers without options. None is lost, and the failure shows."""

import time

from ..api import expect
from ..runs import OUTAGE, SLOW_RETRIES, Run, assert_idle, deploy, fail, stored_events
from ..table import NO_POLLS, case
from ..trial import Job, Trial
from .reading import END, assert_error, start_reader

QUICK_RETRIES = {"backoff_ms": 1, "backoff_max_ms": 1}
# How soon a developer must see a failure, even on a busy machine.
VISIBLE_SECONDS = 15


def outlast_six_seconds(run: Run) -> None:
    run.finish_steps("charge")
    run.signal("approval", "yes")

    ship, failures = run.step("ship"), 0
    recovery = time.monotonic() + 6
    while time.monotonic() < recovery or failures < 3:
        fail(ship)
        ship, failures = run.step("ship"), failures + 1
    ship.finish()
    expect(run.result(), "shipped")


@case()
def paid_order_outlasts_an_outage(t: Trial) -> None:
    t.worker()
    outlast_six_seconds(Run.submit(t, "purchase"))


@case()
def paid_turn_outlasts_an_outage(t: Trial) -> None:
    t.worker()
    outlast_six_seconds(Run.send(t, "purchase"))
    expect(stored_events(t), ["purchase"])


@case()
def run_whose_first_step_keeps_failing_pauses(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "purchase", retry=SLOW_RETRIES)
    failing = run.fail_until_paused("charge")["run"]["failing"]
    assert failing["step"] == "charge" and OUTAGE in failing["error"], failing

    run.retry()
    run.signal("approval", "no")
    run.finish_steps("charge", "refund")
    expect(run.result(), "refunded")


@case()
def task_that_has_begun_nothing_keeps_three_attempts(t: Trial) -> None:
    t.worker()
    expect(Run.submit(t, "broken", retry=QUICK_RETRIES).await_end("dead-letter")["attempts"], 3)


@case()
def explicit_option_makes_a_dead_letter(t: Trial) -> None:
    t.worker(option="fail")
    run = Run.submit(t, "purchase", retry=QUICK_RETRIES)
    for _ in range(3):
        fail(run.step("charge"))
    run.await_end("dead-letter")


@case(hosted=NO_POLLS)
def registration_names_no_exception_to_the_default(t: Trial) -> None:
    t.worker()
    registration = t.proxy.requests("register")[-1].json()
    expect((registration.get("failing"), registration.get("pausing", [])), ([], []))


@case()
def step_that_is_awaited_late_is_retried_alone(t: Trial) -> None:
    """In Rust, the step fails within `join!`."""
    t.worker()
    run = Run.submit(t, "quote")
    steps = {job.step: job for job in (t.job(run.id), t.job(run.id))}
    fail(steps["quote"])
    steps["quote"].await_stop()
    steps["charge"].finish()

    later = []
    for _ in range(2):
        job = t.job(run.id)
        later.append(job.step)
        job.finish()
    expect(set(later), {"mail", "quote"})
    expect(run.result(), "done")


@case()
def step_that_loses_a_race_is_recorded(t: Trial) -> None:
    """In Rust, `select!` drops the step."""
    t.worker()
    run = Run.submit(t, "skip")
    slow = run.step("slow")
    run.signal("skip")
    # No event shows that the worker has read the signal, which it does once a second.
    assert slow.is_silent_for(3), "the step was cut short"

    slow.finish()
    run.finish_steps("next")
    expect(run.result(), "done")
    assert "error" not in run.journal()["slow"], run.journal()


@case()
def message_that_always_fails_blocks_only_its_session(t: Trial) -> None:
    t.worker(concurrency=1)
    broken = Run.send(t, "broken", retry=SLOW_RETRIES)
    behind = Run.send(t, "count")
    assert "a broken handler" in broken.fail_until_paused(None)["error"]

    expect(Run.send(t, "count", session="other").result(), "counted 1")
    expect(behind.task()["attempts"], 0)

    broken.stop()
    broken.await_end("cancelled")
    expect(behind.result(), "counted 1")


@case()
def turn_that_fails_for_good_keeps_its_message(t: Trial) -> None:
    t.worker()
    run = Run.send(t, "purchase")
    run.step("charge").send("raise", ["permanent", "card declined"])
    run.await_end("dead-letter")
    expect(stored_events(t), ["purchase"])


@case()
def unstorable_result_runs_again_only_by_a_retry(t: Trial) -> None:
    old = t.worker()
    run = Run.send(t, "unstorable")
    run.finish_steps("charge")
    paused = run.await_pause("charge")
    assert paused["run"].get("until_retry"), paused

    # Either would resume any other paused turn.
    deploy(t, old)
    Run.send(t, "count")
    expect(Run.send(t, "count", session="other").result(), "counted 1")
    assert_idle(t)
    expect(run.task()["attempts"], paused["attempts"])

    run.retry()
    run.step("charge")


@case()
def worker_logs_a_failure_at_once_and_without_flooding(t: Trial) -> None:
    worker = t.worker()
    run = Run.submit(t, "purchase", retry=QUICK_RETRIES)
    # Rust has no stack to show, and gives the location of the `?`.
    ending, frame = ("io-error", ".rs:") if t.language == "rust" else ("error", "innermost")

    run.step("charge").send("raise", [ending, OUTAGE])
    failed = time.monotonic()
    t.until("the stack", lambda: all(it in worker.log() for it in (OUTAGE, frame, run.id)))
    assert time.monotonic() - failed < VISIBLE_SECONDS, "the failure was logged late"

    first = worker.log().count(frame)
    for _ in range(12):
        run.step("charge").send("raise", [ending, OUTAGE])
    run.step("charge")
    assert worker.log().count(frame) <= 4 * first, "the log repeats the stack"


def start_failing_run(t: Trial) -> tuple[Run, Job, str]:
    """Also returns a handler that hosts a client, and the URL for that client."""
    reader, proxy = start_reader(t)
    run = Run.submit(t, "purchase", retry=SLOW_RETRIES)
    fail(run.step("charge"))
    t.await_state(run.id, "retrying")
    return run, reader, proxy.urls[0]


@case(each_style=True, rust="`wait` has no timeout of its own")
def timed_out_wait_names_the_failing_step(t: Trial) -> None:
    run, reader, url = start_failing_run(t)
    assert_error(reader.do("wait", [url, run.id, VISIBLE_SECONDS]), "charge", OUTAGE)


@case()
def endless_wait_reports_the_failure_and_goes_on(t: Trial) -> None:
    """The client is in another worker than the run, whose own log has the failure anyway."""
    proxy = t.second_proxy()
    waiter = t.worker(option="one-handler")
    reader = t.start()
    t.worker()
    run = Run.submit(t, "purchase", retry=SLOW_RETRIES)
    reader.send("wait", [proxy.urls[0], run.id])

    fail(run.step("charge"))
    failed = time.monotonic()
    t.until("the report", lambda: OUTAGE in waiter.log())
    assert time.monotonic() - failed < VISIBLE_SECONDS, "the failure was reported late"

    t.await_state(run.id, "retrying")
    run.retry()
    run.signal("approval", "yes")
    run.finish_steps("charge", "ship")
    expect(reader.receive(), END)
    expect(waiter.log().count(OUTAGE), 1)
