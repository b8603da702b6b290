"""Each way in which a handler can hang or block."""

import re

from ..api import expect
from ..runs import Run
from ..table import NEVER_STAYS_STUCK, case
from ..trial import Job, Trial, Worker

NEVER_STUCK = "a cancellation kills the handler's process"


@case(each_style=True)
def cancellation_reaches_the_handler(t: Trial) -> None:
    t.worker(concurrency=1)
    job = t.start()
    job.do("await-cancel")
    t.cancel(job.id)
    job.await_stop()
    expect(t.task(job.id)["state"], "cancelled")

    call = t.call()
    job = t.job()
    job.do("await-cancel")
    call.close()
    job.await_stop()

    t.complete(t.start(), attempts=None)
    call = t.call()
    t.job().finish()
    expect(call.read(), b"done")


@case(each_style=True)
def time_limits_cancel_the_handler(t: Trial) -> None:
    """Each handler must start within its limit, even on a stalled machine."""
    t.worker()
    t.complete(t.start())
    task = t.start(timeouts={"heartbeat_ms": 120_000, "run_ms": 60_000}, retry={"attempts_max": 1})
    task.send("await-cancel")
    call = t.call(deadline_ms=60_000)
    job = t.job()
    job.send("await-cancel")
    call.problem(504)
    job.await_stop()
    task.await_stop()
    t.await_state(task.id, "dead-letter")


@case()
def concurrency_bounds_the_running_handlers(t: Trial) -> None:
    t.worker(concurrency=2)
    running = [t.start(), t.start()]
    waiting = t.submit()
    t.await_requests("renew", 4)
    expect(t.task(waiting)["attempts"], 0)
    t.complete(running[0])
    t.complete(t.job(waiting))
    t.complete(running[1])


def stick(t: Trial) -> tuple[Worker, Job]:
    """Fills a worker's only slot with a cancelled task whose handler does not stop."""
    worker = t.worker(concurrency=1)
    stuck = t.start()
    stuck.do("hang")
    t.cancel(stuck.id)
    return worker, stuck


def await_limit(t: Trial, field: str) -> None:
    t.until(f"`{field}` of 0", lambda: t.proxy.requests("exchange")[-1].json().get(field) == 0)
    # The proxy sees a request before the node does. The next one follows its answer.
    t.await_requests("exchange")


@case(each_style=True, process=NEVER_STUCK, hosted=NEVER_STAYS_STUCK)
def stuck_task_keeps_its_slot(t: Trial) -> None:
    worker, stuck = stick(t)
    await_limit(t, "max_leases")
    waiting = t.submit()
    call = t.call()
    t.job().finish()
    expect(call.read(), b"done")
    t.until("a warning that names the stuck job", lambda: stuck.id in worker.log())
    t.await_requests("exchange")
    expect(t.task(waiting)["attempts"], 0)
    stuck.send("release")
    t.complete(t.job(waiting))


@case(each_style=True, process=NEVER_STUCK, hosted=NEVER_STAYS_STUCK)
def stuck_call_keeps_its_slot(t: Trial) -> None:
    worker = t.worker(concurrency=1)
    abandoned = t.call()
    stuck = t.job()
    stuck.do("hang")
    abandoned.close()
    await_limit(t, "max_calls")
    t.complete(t.start())
    t.until("a warning that names the stuck job", lambda: stuck.id in worker.log())
    call, idle = t.call(), t.worker()
    job = t.job()
    expect(job.worker, idle.name)
    job.finish()
    expect(call.read(), b"done")


@case(each_style=True, process=NEVER_STUCK, hosted=NEVER_STAYS_STUCK)
def task_behind_a_stuck_one_goes_to_an_idle_worker(t: Trial) -> None:
    """The poll that was open at the cancellation usually leases the second task."""
    stick(t)
    waiting = t.submit(retry={"attempts_max": 1})
    t.await_requests("exchange")
    idle = t.worker()
    job = t.job(waiting)
    expect(job.worker, idle.name)
    t.complete(job, attempts=None)
    expect(t.task(waiting)["failures"], 0)


@case(each_style=True)
def blocked_worker_keeps_its_lease(t: Trial) -> None:
    """A `def` handler holds the GIL, and any other blocks the thread of its event loop."""
    worker = t.worker()
    job = t.start(timeouts={"heartbeat_ms": 10_000})
    t.await_requests("renew")
    job.send("block", 13)
    job.finish()
    t.serve(Job.finish)
    expect(t.result(job.id, attempts=None), b"done")
    assert t.proxy.saw_slow_node or t.task(job.id)["attempts"] == 1, "the lease was lost"

    blame = re.findall("did not answer|cannot reach", worker.log())
    assert t.proxy.saw_slow_node or not blame, "the log blames a node that answered in time"


@case()
def blocked_step_runs_once(t: Trial) -> None:
    """The step outlasts its lease's term."""
    t.worker()
    run = Run.submit(t, "upload", timeouts={"heartbeat_ms": 10_000})
    upload = run.step("upload")
    upload.send("block", 13)
    upload.finish()

    t.complete(run.step("tidy"), attempts=None if t.proxy.saw_slow_node else 1)
