"""The renewals and streams of concurrent tasks share their requests."""

from ..api import decode, expect
from ..proxy import Fault, Request, page
from ..table import case
from ..trial import Job, Trial

TASKS = 12


def start_all(t: Trial, capability: str) -> list[Job]:
    t.worker(concurrency=TASKS)
    return [t.start(capability) for _ in range(TASKS)]


def tasks_of(request: Request) -> set[str]:
    return {report["task"] for report in request.json().get("reports", [])}


def await_batch(t: Trial, kind: str, jobs: list[Job]) -> None:
    """A tick's first report may go alone."""
    ids = {job.id for job in jobs}

    def has_batch() -> bool:
        return any(len(ids - tasks_of(request)) <= 1 for request in t.proxy.requests(kind))

    t.until(f"one {kind} request for all tasks", has_batch)


@case()
def renewals_share_a_request_and_a_refused_one_ends_only_its_task(t: Trial) -> None:
    cancelled, *others = start_all(t, "plain")
    await_batch(t, "renew", [cancelled, *others])

    cancelled.do("await-cancel")
    t.cancel(cancelled.id)
    cancelled.await_stop()
    for job in others:
        t.complete(job)


@case()
def streams_share_a_request_and_stay_whole(t: Trial) -> None:
    jobs = start_all(t, "generator")
    rounds = 0

    def emit_round() -> bool:
        nonlocal rounds
        rounds += 1
        for job in jobs:
            job.send("yield", ["text", "."])
        for job in jobs:
            job.receive()
        return any(len(tasks_of(one)) > TASKS // 2 for one in t.proxy.requests("reports"))

    t.until("one request for most streams", emit_round)
    for job in jobs:
        events = t.open("GET", f"/v1/tasks/{job.id}/output")
        shown = b""
        while len(shown) < rounds:
            shown += decode(events.event()[1]["chunk"])
        expect(shown, b"." * rounds)

        job.finish()
        expect(t.result(job.id), b"." * rounds + b"done")


@case()
def leases_are_renewed_alone_where_batches_are_unknown(t: Trial) -> None:
    def refuse_batches(request: Request) -> Fault | None:
        return page(404) if request.target.startswith("/v1/tasks:report") else None

    t.proxy.rule = refuse_batches
    jobs = start_all(t, "plain")
    t.until("a refused batch", lambda: any(fault for _, fault in t.proxy.history[:]))
    start = len(t.proxy.history)

    def are_renewed() -> bool:
        targets = {request.target.partition("?")[0] for request, _ in t.proxy.history[start:]}
        return all(f"/v1/tasks/{job.id}/renew" in targets for job in jobs)

    t.until("a renewal of each lease", are_renewed)

    # The worker remembers the refusal.
    start = len(t.proxy.history)
    t.until("another renewal of each lease", are_renewed)
    expect([request.target for request, fault in t.proxy.history[start:] if fault], [])
    for job in jobs:
        t.complete(job)
