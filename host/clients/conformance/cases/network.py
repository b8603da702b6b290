"""Each way in which a proxy or the network can misbehave, for each request of a worker."""

import json
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager

from ..api import expect
from ..faults import Fault, answer, page, problem
from ..table import NO_CREDENTIALS, NO_NETWORK, NO_POLLS, case
from ..trial import Trial

JSON = "application/json"
HALF = b'HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 99\r\n\r\n{"id":'
FOREIGN = {
    "type": "https://proxy.invalid/errors:conflict",
    "title": "",
    "status": 409,
    "detail": "",
}


STALLS = [Fault("silence", stalls=True), Fault("a stalled body", HALF, stalls=True)]


def faults(t: Trial) -> list[Fault]:
    elsewhere = f"Location: {t.proxy.urls[0]}/redirected\r\n"
    return [
        Fault("a closed connection"),
        Fault("a cut body", HALF),
        Fault("not HTTP", b"\x00\xffSSH-2.0\r\n\r\n"),
        *map(page, (200, 400, 401, 403, 404, 409, 413, 429, 500, 502)),
        *(answer(200, body, JSON) for body in ('{"ok": true}', "null", '{"leases": 1, "id": []}')),
        answer(404, '{"message": "no route"}', JSON),
        answer(409, json.dumps(FOREIGN), "application/problem+json"),
        *(answer(status, "moved", header=elsewhere) for status in (302, 307)),
        problem(503, "unavailable"),
        Fault("a lost response", reaches_node=True),
    ]


@contextmanager
def faulty(t: Trial, kind: str, *, stalls: bool = True) -> Iterator[None]:
    """Every fault hits this kind of request once. The worker must be unharmed afterwards."""
    # The stalls come first, because a client waits longer after each failure.
    t.proxy.inject(kind, (STALLS if stalls else []) + faults(t))
    t.worker()
    yield
    expect(t.proxy.remaining(kind), 0)
    expect(t.proxy.requests("redirected"), [])
    t.complete(t.start())
    kinds = [request.kind for request, _ in t.proxy.history]
    assert "register" not in kinds[kinds.index("exchange") :], "the worker registered again"


@case(hosted=NO_NETWORK)
def stalled_blobs(t: Trial) -> None:
    """A transfer may take a minute, so each stall has a task of its own, and all wait at once."""
    t.timeout += 120
    t.proxy.inject("get-blob", STALLS)
    t.proxy.inject("put-blob", STALLS)
    t.worker(concurrency=8)
    data = os.urandom(70_000)
    uploads = [t.start() for _ in STALLS]
    for job in uploads:
        job.send("return", ["zeros", len(data)])
    downloads = [t.submit(data=data) for _ in STALLS]
    for _ in downloads:
        t.job().send("return", ["input", None])
    expect([t.result(id) for id in downloads], [data, data])
    expect([t.result(job.id) for job in uploads], [bytes(len(data))] * 2)
    expect((t.proxy.remaining("get-blob"), t.proxy.remaining("put-blob")), (0, 0))


@case(hosted=NO_POLLS)
def exchange(t: Trial) -> None:
    """The lost response carries the lease, which the node must then deliver again."""
    id = t.submit()
    with faulty(t, "exchange"):
        t.complete(t.job(id))


@case(hosted=NO_POLLS)
def register(t: Trial) -> None:
    with faulty(t, "register"):
        t.complete(t.start(), attempts=None)
        expect(len(t.agents()), 1)


@case(hosted=NO_NETWORK)
def renew(t: Trial) -> None:
    with faulty(t, "renew"):
        job = t.start()
        t.until("every fault", lambda: not t.proxy.remaining("renew"))
        t.await_requests("renew")
        t.complete(job)


@case(hosted=NO_NETWORK)
def complete(t: Trial) -> None:
    with faulty(t, "complete"):
        t.complete(t.start())


@case(hosted=NO_NETWORK)
def fail(t: Trial) -> None:
    with faulty(t, "fail"):
        job = t.start()
        job.send("raise", ["permanent", "bad input"])
        task = t.await_state(job.id, "dead-letter")
        assert task["attempts"] == 1 and "bad input" in task["error"], task


@case(hosted=NO_NETWORK)
def get_blob(t: Trial) -> None:
    data = os.urandom(70_000)
    with faulty(t, "get-blob", stalls=False):
        job = t.start(data=data)
        job.send("return", ["input", None])
        expect(t.result(job.id), data)


@case(hosted=NO_NETWORK)
def unavailable_input_defers_its_task_and_frees_the_slot(t: Trial) -> None:
    t.worker(concurrency=1)
    outage = problem(503, "unavailable")
    t.proxy.rule = lambda request: outage if request.kind == "get-blob" else None
    data = os.urandom(70_000)
    id = t.submit(data=data, retry={"attempts_max": 1})
    t.await_state(id, "retrying")
    t.complete(t.start())

    t.proxy.rule = lambda _: None
    t.job(id).send("return", ["input", None])
    expect(t.result(id, attempts=None), data)
    expect(t.task(id)["failures"], 0)


@case(hosted=NO_NETWORK)
def put_blob(t: Trial) -> None:
    with faulty(t, "put-blob", stalls=False):
        job = t.start()
        job.send("return", ["zeros", 70_000])
        expect(t.result(job.id), bytes(70_000))


@case(hosted=NO_NETWORK)
def result_above_the_proxys_limit_fails_its_attempt(t: Trial) -> None:
    t.worker()
    t.proxy.rule = lambda request: page(413) if request.kind == "put-blob" else None
    job = t.start(retry={"attempts_max": 1})
    job.send("return", ["zeros", 70_000])
    task = t.await_state(job.id, "dead-letter")
    assert "client_max_body_size" in task["error"], task
    t.complete(t.start())


@case(hosted=NO_NETWORK)
def reply(t: Trial) -> None:
    with faulty(t, "reply"):
        call = t.call()
        t.job().finish()
        expect(call.read(), b"done")


@case(hosted=NO_NETWORK)
def call_output(t: Trial) -> None:
    with faulty(t, "output"):
        call = t.call("generator", stream=True)
        job = t.job()
        job.emit("one ")
        expect(call.read(4), b"one ")
        job.emit("two ")
        job.finish("three")
        expect(call.read(), b"two three")


@case(hosted=NO_NETWORK)
def task_output(t: Trial) -> None:
    with faulty(t, "output"):
        job = t.start("generator")
        job.emit("one ")
        t.until("every fault", lambda: not t.proxy.remaining("output"))
        _, output = t.open("GET", f"/v1/tasks/{job.id}/output").event()
        expect(output["chunk"], {"text": "one "})
        job.finish("two")
        expect(t.result(job.id), b"one two")


@case(hosted=NO_NETWORK)
def progress(t: Trial) -> None:
    with faulty(t, "progress"):
        job = t.start()
        expect(job.do("progress", [0.5, "half"]), None)
        reported = t.until("the progress", lambda: t.progress(job.id))
        expect(reported, {"done_ppm": 500_000, "note": "half"})
        t.complete(job)


@case(hosted=NO_NETWORK)
def defer(t: Trial) -> None:
    with faulty(t, "defer"):
        job = t.start(retry={"attempts_max": 1})
        job.send("retry-later", 0)
        t.complete(t.job(job.id), attempts=2)


@case(hosted=NO_POLLS)
def polls_that_fail_cancel_no_job(t: Trial) -> None:
    t.worker()
    job = t.start()
    t.proxy.inject("exchange", [page(404), page(409), answer(204, ""), answer(200, "{}", JSON)])
    t.proxy.cut()
    t.until("every fault", lambda: not t.proxy.remaining("exchange"))
    t.complete(t.start())
    t.complete(job)


@case(hosted=NO_NETWORK)
def outage_is_retried_with_pauses(t: Trial) -> None:
    t.worker()
    job = t.start()
    before, started = len(t.proxy.history), time.monotonic()
    t.proxy.rule = lambda _: page(429)
    t.proxy.cut()
    job.finish()
    t.until("many refusals", lambda: len(t.proxy.history) >= before + 16)
    requests, seconds = len(t.proxy.history) - before, time.monotonic() - started
    t.proxy.rule = lambda _: None
    assert requests < 30 + 30 * seconds, f"{requests} requests in {seconds:.1f} s"
    expect(t.result(job.id), b"done")
    t.complete(t.start())


@case(hosted=NO_NETWORK)
def bad_answers_lead_to_the_next_node(t: Trial) -> None:
    t.worker()
    broken: dict[int, Fault] = {}
    t.proxy.rule = lambda request: broken.get(request.node)
    for node, status in ((0, 404), (1, 200), (0, 429), (1, 403)):
        broken = {node: page(status)}
        t.complete(t.start())


@case(hosted=NO_POLLS)
def ended_registration_is_renewed(t: Trial) -> None:
    t.worker()
    first = t.start()
    first.do("await-cancel")
    [agent] = t.agents()
    t.api.json("DELETE", f"/v1/agents/{agent['id']}?incarnation={agent['incarnation']}")
    first.await_stop()
    t.complete(t.job(first.id), attempts=None)


@case(hosted=NO_CREDENTIALS)
def rejected_token_ends_the_worker(t: Trial) -> None:
    t.proxy.rewords = False
    stranger = t.worker(QUORATE_TOKEN="wrong")
    expect(t.exit_status(stranger), 1)
    assert "token" in stranger.log()

    revoked = t.worker()
    t.complete(t.start())
    t.proxy.rule = lambda _: problem(401, "unauthorized")
    t.proxy.cut()
    expect(t.exit_status(revoked), 1)


@case(hosted=NO_CREDENTIALS)
def rejected_certificate_ends_the_worker(t: Trial) -> None:
    urls, nowhere = ",".join(t.cluster.urls), str(t.cluster.home / "none")
    del t.env["QUORATE_CA_CERT"]
    worker = t.worker(QUORATE_URL=urls, QUORATE_CONTEXT=nowhere)
    expect(t.exit_status(worker), 1)
    assert "certificate" in worker.log().lower()
