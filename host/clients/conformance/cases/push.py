"""Work that a node pushes over the response of an exchange, and the fallback to polling."""

import json

from ..api import expect
from ..proxy import Fault, answer
from ..table import NO_POLLS, case
from ..trial import Trial

# Several jobs fit into this window even on a stalled machine.
LONG_WINDOW_MS = 4_000
NO_WORK: dict[str, list[object]] = {
    name: [] for name in ("results", "replies", "leases", "calls", "cancelled")
}


def answer_call(t: Trial) -> None:
    call = t.call()
    t.job().finish()
    expect(call.read(), b"done")


@case(hosted=NO_POLLS)
def one_slot_serves_many_jobs_over_one_response(t: Trial) -> None:
    t.proxy.push_ms = LONG_WINDOW_MS
    t.worker(concurrency=1)
    for _ in range(6):
        t.complete(t.start())
        answer_call(t)

    exchanges = len(t.proxy.requests("exchange"))
    assert exchanges < 12, f"12 jobs took {exchanges} exchanges"


@case(hosted=NO_POLLS)
def pushed_call_is_cancelled(t: Trial) -> None:
    t.proxy.push_ms = LONG_WINDOW_MS
    t.worker(concurrency=1)
    answer_call(t)

    call = t.call()
    job = t.job()
    job.do("await-cancel")
    call.close()
    job.await_stop()
    answer_call(t)


@case(hosted=NO_POLLS)
def buffering_proxy_leads_to_polling(t: Trial) -> None:
    t.proxy.push_ms = LONG_WINDOW_MS
    t.proxy.buffers = True
    t.worker()
    t.complete(t.start())
    t.until(
        "a plain poll", lambda: any(not it.asks_for_push for it in t.proxy.requests("exchange"))
    )

    t.proxy.buffers = False
    answer_call(t)
    t.until("another trial", lambda: t.proxy.requests("exchange")[-1].asks_for_push)


@case(hosted=NO_POLLS)
def lease_in_a_cut_stream_is_delivered_again(t: Trial) -> None:
    t.proxy.push_ms = LONG_WINDOW_MS
    t.proxy.buffers = True
    t.worker()
    ids = {t.submit(), t.submit()}
    for id in ids:
        t.await_state(id, "leased")
    t.proxy.cut()
    t.proxy.buffers = False

    jobs = [t.job(), t.job()]
    expect({job.id for job in jobs}, ids)
    for job in jobs:
        t.complete(job)


@case(hosted=NO_POLLS)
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


@case(hosted=NO_POLLS)
def broken_streams_cancel_no_job(t: Trial) -> None:
    t.worker()
    job = t.start()

    work = f"event: work\ndata: {json.dumps(NO_WORK)}\n\n"
    unavailable = {"type": "urn:quorate:problem:unavailable", "title": "", "status": 503}
    bodies = [
        "",
        "event: work\ndata: {}\n\n",
        work,
        work + "event: work\ndata: {",
        work + "event: later\ndata: 1\n\nevent: end\ndata: null\n\n",
        work + f"event: problem\ndata: {json.dumps(unavailable)}\n\n",
    ]
    endless = f"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n{work}"
    t.proxy.inject("exchange", [Fault("a stalled stream", endless.encode(), stalls=True)])
    t.proxy.inject("exchange", [answer(200, body, "text/event-stream") for body in bodies])
    t.proxy.cut()
    t.until("every fault", lambda: not t.proxy.remaining("exchange"))

    t.complete(t.start())
    t.complete(job)
