"""Changed code meets runs that wait, on workers without options."""

from signal import SIGTERM

from releases import FIRST, SECOND

from ..api import expect
from ..runs import HOUR_MS, SLOW_RETRIES, Run, deploy, fail, retire, skip_time
from ..table import NO_PROCESS, case
from ..trial import Trial, Worker

NO_MODULES = "a Rust program cannot evaluate a module again"


def paid_order(t: Trial, workflow: str = "purchase") -> Run:
    run = Run.submit(t, workflow)
    run.finish_steps("charge")
    run.await_suspension("approval")
    return run


def await_divergence(run: Run, entry: str) -> None:
    run.await_pause("diverged", "quorate task retry", f"--from {entry}")


def roll_back(t: Trial, changed: Worker) -> None:
    retire(t, changed)
    t.worker()


def await_workers(t: Trial, count: int) -> None:
    t.until("the workers", lambda: [one["status"] for one in t.agents()].count("up") == count)


@case()
def renamed_payment_pauses_until_a_rollback(t: Trial) -> None:
    old = t.worker()
    run = paid_order(t)
    changed = deploy(t, old, "renamed-payment")
    run.signal("approval", "yes")
    await_divergence(run, "charge")

    roll_back(t, changed)
    run.finish_steps("ship")
    expect(run.result(), "shipped")


@case()
def removed_approval_does_not_override_a_denial(t: Trial) -> None:
    old = t.worker()
    run = paid_order(t)
    changed = deploy(t, old, "no-approval")
    run.signal("approval", "no")
    await_divergence(run, "approval")

    roll_back(t, changed)
    run.finish_steps("refund")
    expect(run.result(), "refunded")


@case()
def step_that_is_added_to_a_loop_does_not_run_in_the_past(t: Trial) -> None:
    old = t.worker()
    run = Run.submit(t, "inbox")
    for number in range(2):
        run.signal(f"message-{number}")
        run.finish_steps(f"store-{number}")
    run.await_suspension("message-2")

    deploy(t, old, "added-mail")
    run.signal("message-2")
    run.await_pause("diverged", "--from")


@case()
def removed_sleep_pauses(t: Trial) -> None:
    old = t.worker()
    run = Run.submit(t, "cool-off")
    run.await_suspension("cool-off")
    deploy(t, old, "no-sleep")
    run.skip_sleep("cool-off")
    await_divergence(run, "cool-off")


@case()
def retry_from_the_skipped_step_continues_on_the_new_code(t: Trial) -> None:
    old = t.worker()
    run = paid_order(t)
    deploy(t, old, "renamed-payment")
    run.signal("approval", "yes")
    await_divergence(run, "charge")

    run.retry("charge")
    run.finish_steps("pay", "ship")
    expect(run.result(), "shipped")


def deploy_after_a_failed_payment(t: Trial, change: str) -> Run:
    """The payment may have had its effect, and another name would give it another key."""
    old = t.worker()
    run = Run.submit(t, "purchase", retry=SLOW_RETRIES)
    fail(run.step("charge"))
    t.await_state(run.id, "retrying")

    deploy(t, old, change)
    run.signal("approval", "yes")
    run.retry()
    return run


@case()
def renamed_step_that_was_tried_pauses(t: Trial) -> None:
    run = deploy_after_a_failed_payment(t, "renamed-payment")
    await_divergence(run, "charge")

    run.retry("charge")
    run.finish_steps("pay", "ship")
    expect(run.result(), "shipped")


@case()
def tried_step_keeps_patched_false(t: Trial) -> None:
    run = deploy_after_a_failed_payment(t, "guarded-payment")
    run.finish_steps("charge", "ship")
    expect(run.result(), "shipped")


@case()
def lenient_handler_goes_on_after_a_divergence(t: Trial) -> None:
    old = t.worker(option="lenient")
    run = paid_order(t)
    retire(t, old)
    t.worker(option="lenient", release=SECOND, change="renamed-payment")

    run.signal("approval", "yes")
    run.finish_steps("pay", "ship")
    expect(run.result(), "shipped")


@case()
def divergence_is_a_dead_letter_for_a_handler_that_never_pauses(t: Trial) -> None:
    old = t.worker(option="fail")
    run = paid_order(t)
    retire(t, old)
    t.worker(option="fail", release=SECOND, change="renamed-payment")

    run.signal("approval", "yes")
    assert "diverged" in run.await_end("dead-letter")["error"]


@case(hosted="the version of a deployment is its digest")
def version_follows_the_code_and_not_its_place(t: Trial) -> None:
    for release in (None, FIRST, SECOND):
        t.worker(release=release)

    registrations = [request.json() for request in t.proxy.requests("register")]
    original, copy, edited = {one["name"]: one.get("version") for one in registrations}.values()
    assert original and edited, "a worker has no version"
    expect(copy, original)
    assert edited != original, "the edit has not changed the version"


@case()
def runs_stay_with_their_code_while_both_versions_are_up(t: Trial) -> None:
    t.worker()
    t.worker(release=SECOND, change="renamed-payment")
    await_workers(t, 2)

    for _ in range(6):
        run = Run.submit(t, "purchase")
        payment = t.job(run.id)
        payment.finish()
        run.await_suspension("approval")
        run.signal("approval", "yes")

        ship = run.step("ship")
        expect(ship.facts["release"], payment.facts["release"])
        ship.finish()
        expect(t.result(run.id, attempts=None), b"shipped")


@case()
def failing_turn_moves_to_a_fix_at_its_next_try(t: Trial) -> None:
    old = t.worker()
    run = Run.send(t, "purchase", retry=SLOW_RETRIES)
    run.finish_steps("charge")
    run.signal("approval", "yes")
    fail(run.step("ship"))
    assert t.await_state(run.id, "retrying")["run"].get("version"), "the run has no version"

    # The broken code stays available: as a deployment's kept version, or as a process.
    if t.subject.is_hosted:
        t.worker(name=old.name, release=SECOND)
    else:
        t.worker(release=SECOND)
        await_workers(t, 2)

    def has_retried() -> bool:
        skip_time(t, HOUR_MS)
        return bool(run.task()["state"] != "retrying")

    t.until("the next try", has_retried)
    ship = run.step("ship")
    expect(ship.facts["release"], SECOND)
    ship.finish()
    expect(run.result(), "shipped")


@case()
def drain_outlasts_a_long_step(t: Trial) -> None:
    worker = t.worker()
    run = Run.submit(t, "upload")
    upload = run.step("upload")
    worker.signal(SIGTERM)
    assert upload.is_silent_for(32), "the step was cut short"
    assert t.subject.is_hosted or "drain" in worker.log().lower(), "the log shows no progress"

    t.worker()
    upload.finish()
    run.finish_steps("tidy")
    expect((run.result(), t.exit_status(worker)), ("done", 0))


@case(hosted=NO_PROCESS)
def replaced_worker_yields(t: Trial) -> None:
    old = t.worker()
    t.complete(t.start())
    old.may_exit = True
    t.worker(name=old.name, release=SECOND)
    expect(t.exit_status(old), 0)

    job = t.start()
    expect(job.facts["release"], SECOND)
    t.complete(job)


def evaluate_thrice(t: Trial, name: str) -> None:
    t.worker()
    job = t.start()
    for evaluation in ("1", "2", "3"):
        job.do("evaluate", [evaluation, name])

        def serves(expected: bytes = evaluation.encode()) -> bool:
            return t.result(t.submit("reloaded"), attempts=None) == expected

        t.until(f"the worker of evaluation {evaluation}", serves)

    await_workers(t, 2)
    registrations = len(t.proxy.requests("register"))
    expect({t.result(t.submit("reloaded")) for _ in range(12)}, {b"3"})
    expect(len(t.proxy.requests("register")), registrations)


@case(rust=NO_MODULES, hosted=NO_PROCESS)
def module_that_is_evaluated_again_replaces_its_worker(t: Trial) -> None:
    evaluate_thrice(t, "")


@case(rust=NO_MODULES, hosted=NO_PROCESS)
def module_that_is_evaluated_again_replaces_its_named_worker(t: Trial) -> None:
    evaluate_thrice(t, "reloaded")
