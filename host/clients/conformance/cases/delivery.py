"""The delivery of work, and the requests that it takes."""

import json

from ..api import expect
from ..faults import answer
from ..runs import Run
from ..table import NO_POLLS, case
from ..trial import Trial

NO_WORK: dict[str, list[object]] = {
    name: [] for name in ("results", "replies", "leases", "calls", "cancelled")
}


def answer_call(t: Trial) -> None:
    call = t.call()
    t.job().finish()
    expect(call.read(), b"done")


@case(hosted=NO_POLLS)
def one_slot_serves_tasks_and_calls_in_turn(t: Trial) -> None:
    t.worker(concurrency=1)
    for _ in range(6):
        t.complete(t.start())
        answer_call(t)


@case(hosted=NO_POLLS)
def busy_worker_makes_no_http_request_except_for_blobs(t: Trial) -> None:
    t.worker()
    answer_call(t)
    before = t.proxy.http_requests

    run = Run.submit(t, "upload")
    run.step("upload").finish()
    run.step("tidy").finish()
    expect(t.result(run.id), b"done")

    job = t.start("generator")
    job.emit("one ")
    job.do("progress", [0.5, "half"])
    t.await_requests("renew")
    job.send("return", ["zeros", 70_000])
    t.result(job.id)
    answer_call(t)

    # A worker connects again if its node seems to be dead.
    if not (t.subject.posts or t.proxy.saw_slow_node):
        expect(t.proxy.http_requests - before, len(t.proxy.requests("put-blob")))


@case(hosted=NO_POLLS)
def call_that_follows_another_is_cancelled(t: Trial) -> None:
    t.worker(concurrency=1)
    answer_call(t)

    call = t.call()
    job = t.job()
    job.do("await-cancel")
    call.close()
    job.await_stop()
    answer_call(t)


@case(hosted=NO_POLLS, rust="the core's own tests repeat deliveries")
def lease_that_has_ended_is_not_started_again(t: Trial) -> None:
    """A node that lags can deliver a lease whose end the worker has learned from a renewal."""
    t.worker()
    job = t.start()
    job.do("await-cancel")
    task = t.task(job.id)
    t.cancel(job.id)
    job.await_stop()

    work = NO_WORK | {"leases": [{"lease": task["lease"], "spec": task["spec"]}]}
    header = f"quorate-trace: {task['spec']['trace']}\r\n"
    t.proxy.inject("exchange", [answer(200, json.dumps(work), "application/json", header)])
    t.until("the delivery", lambda: not t.proxy.remaining("exchange"))
    t.complete(t.start())
