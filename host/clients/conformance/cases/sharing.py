"""The renewals and streams of concurrent tasks and calls share their requests."""

from functools import partial

from ..api import decode, expect
from ..faults import Fault, Request
from ..table import NO_BATCHES, case
from ..trial import Job, Trial

TASKS = 12
LARGE_CHUNK_BYTES = 300_000


def start_all(t: Trial, capability: str) -> list[Job]:
    t.worker(concurrency=TASKS)
    return [t.start(capability) for _ in range(TASKS)]


def tasks_of(request: Request) -> set[str]:
    return {report["task"] for report in request.json().get("reports", []) if "task" in report}


def calls_of(request: Request) -> set[str]:
    return {report["call"] for report in request.json().get("reports", []) if "call" in report}


def kinds_of(request: Request) -> set[str]:
    """The kinds of reports in a batch, or else the request's own kind."""
    if not request.target.startswith("/v1/tasks:report"):
        return {request.kind}
    return {name for report in request.json()["reports"] for name in report} - {"task", "call"}


def await_batch(t: Trial, kind: str, jobs: list[Job]) -> None:
    """A tick's first report may go alone."""
    ids = {job.id for job in jobs}

    def has_batch() -> bool:
        return any(len(ids - tasks_of(request)) <= 1 for request in t.proxy.requests(kind))

    t.until(f"one {kind} request for all tasks", has_batch)


@case(hosted=NO_BATCHES)
def renewals_share_a_request_and_a_refused_one_ends_only_its_task(t: Trial) -> None:
    cancelled, *others = start_all(t, "plain")
    await_batch(t, "renew", [cancelled, *others])

    cancelled.do("await-cancel")
    t.cancel(cancelled.id)
    cancelled.await_stop()
    for job in others:
        t.complete(job)


@case(hosted=NO_BATCHES)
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


@case(hosted=NO_BATCHES)
def streamed_replies_share_a_request_and_stay_whole(t: Trial) -> None:
    t.worker(concurrency=TASKS)
    calls = []
    jobs = []
    for _ in range(TASKS):
        calls.append(t.call("generator", stream=True))
        jobs.append(t.job())
    rounds = 0

    def emit_round() -> bool:
        nonlocal rounds
        rounds += 1
        for number, job in enumerate(jobs):
            job.send("yield", ["text", f"{number},"])
        for job in jobs:
            job.receive()

        # Each chunk is read before the next exists, so that no call can merge its own chunks.
        for number, call in enumerate(calls):
            chunk = f"{number},".encode()
            expect(call.read(len(chunk)), chunk)

        # This also fails if the node refuses the batches, and each chunk is then sent alone.
        requests = len(t.proxy.requests("output")) + len(t.proxy.requests("reports"))
        return requests <= rounds * TASKS // 2

    t.until("at most one request for two chunks", emit_round)
    assert any(len(calls_of(one)) > 1 for one in t.proxy.requests("reports"))
    for job, call in zip(jobs, calls, strict=True):
        job.finish()
        expect(call.read(), b"done")


@case(hosted=NO_BATCHES)
def stalled_output_delays_no_renewal(t: Trial) -> None:
    def stall_output(request: Request) -> Fault | None:
        return Fault("silence", stalls=True) if "output" in kinds_of(request) else None

    def stalled() -> list[Request]:
        return [request for request, fault in t.proxy.history[:] if fault]

    large, *small = jobs = start_all(t, "generator")
    t.proxy.rule = stall_output
    large.do("yield", ["zeros", LARGE_CHUNK_BYTES])
    for job in small:
        job.emit(".")
    t.until("the large chunk", lambda: any(len(one.body) > LARGE_CHUNK_BYTES for one in stalled()))

    def are_renewed_since(start: int) -> bool:
        renewed = set()
        for request in t.proxy.requests("renew")[start:]:
            renewed |= tasks_of(request) or {request.target.split("/")[3]}
        return renewed >= {job.id for job in jobs}

    # No output gets through meanwhile, so a renewal that waited for it would never be sent.
    for _ in range(2):
        start = len(t.proxy.requests("renew"))
        t.until("a renewal of each lease", partial(are_renewed_since, start))
    expect([one.target for one in stalled() if "renew" in kinds_of(one)], [])

    t.proxy.rule = lambda _: None
    for job in jobs:
        job.finish()
    expect(t.result(large.id), bytes(LARGE_CHUNK_BYTES) + b"done")
    for job in small:
        expect(t.result(job.id), b".done")
