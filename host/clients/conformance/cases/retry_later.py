"""A handler that asks for a later retry."""

import time

from ..api import expect
from ..faults import problem
from ..table import NO_NETWORK, case
from ..trial import Job, Trial

ONCE = {"attempts_max": 1}
HOUR_MS = 3_600_000


@case(each_style=True)
def waits_and_uses_no_attempt(t: Trial) -> None:
    t.worker()
    for capability in ("plain", "generator"):
        job = t.start(capability, retry=ONCE)
        for delay_ms in (0, 1500):
            asked = time.monotonic()
            job.send("retry-later", delay_ms)
            job = t.job(job.id)
            assert time.monotonic() - asked > 0.9 * delay_ms / 1000, "the retry came early"
        expect(job.attempt, 3)
        t.complete(job, attempts=3)
        expect(t.task(job.id)["failures"], 0)


@case()
def frees_the_slot(t: Trial) -> None:
    t.worker(concurrency=1)
    job = t.start(retry=ONCE)
    job.send("retry-later", HOUR_MS)
    t.await_state(job.id, "retrying")
    t.complete(t.start())
    expect(t.task(job.id)["state"], "retrying")


@case()
def deadline_still_binds(t: Trial) -> None:
    t.worker()
    t.complete(t.start())
    job = t.start(deadline=int(time.time()) + 15)
    job.send("retry-later", HOUR_MS)
    task = t.await_state(job.id, "dead-letter")
    assert "deadline" in task["error"] and task["failures"] == 0, task


@case()
def does_not_eject_the_worker(t: Trial) -> None:
    """Ten failures would open a breaker. The last agent is never ejected, so there are two."""
    workers, deferred = [t.worker(), t.worker()], []

    def direct(job: Job) -> None:
        if job.attempt > 3:
            return job.finish()
        deferred.append(job.worker)
        job.send("retry-later", 10)

    t.until("both workers", lambda: len(t.agents()) == len(workers))
    t.serve(direct)
    for id in [t.submit(retry=ONCE) for _ in range(12)]:
        expect(t.result(id, attempts=4), b"done")
    expect(len(deferred), 36)
    expect([agent for agent in t.agents() if agent["status"] == "ejected"], [])


@case(each_style=True)
def call_is_handed_out_again_or_refused(t: Trial) -> None:
    t.worker()
    call = t.call()
    t.job().send("retry-later", 100)
    t.job().finish()
    expect(call.read(), b"done")

    call = t.call()
    t.job().send("retry-later", HOUR_MS)
    call.problem(502)


@case(hosted=NO_NETWORK)
def refused_deferral_is_an_ordinary_failure(t: Trial) -> None:
    """A node refuses to defer a task whose results are compared."""
    t.proxy.rule = lambda request: problem(400, "invalid") if request.kind == "defer" else None
    t.worker()
    job = t.start()
    job.send("retry-later", HOUR_MS)
    t.complete(t.job(job.id), attempts=2)
    expect(t.task(job.id)["failures"], 1)

    call = t.call()
    t.job().send("retry-later", 100)
    call.problem(502)
