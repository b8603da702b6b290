"""Progress and streamed output, as a handler produces them."""

import json
import select
import subprocess
import time
import uuid
from contextlib import suppress
from functools import partial
from http.client import IncompleteRead

from ..api import Pending, decode, expect
from ..faults import Fault, page, problem
from ..table import NO_NETWORK, case
from ..trial import MIB, Job, Trial


def await_progress(t: Trial, id: str, done_ppm: int, note: str) -> None:
    wanted = {"done_ppm": done_ppm, "note": note}
    t.until(f"the progress {wanted}", lambda: t.progress(id) == wanted)


def expect_output(events: Pending, attempt: int, offset: int, data: bytes) -> None:
    name, output = events.event()
    expect(name, "output")
    expect((output["attempt"], output["offset"], decode(output["chunk"])), (attempt, offset, data))


def is_closed(generator: Job) -> bool:
    try:
        generator.emit("more")
    except (AssertionError, ConnectionError):
        return True
    return False


def is_on_disk(t: Trial, marker: str) -> bool:
    for path in t.cluster.home.glob("n?/**/*"):
        with suppress(FileNotFoundError):
            if path.is_file() and marker.encode() in path.read_bytes():
                return True
    return False


@case(each_style=True)
def progress_shows_the_latest_value(t: Trial) -> None:
    t.worker()
    job, started = t.start(), time.monotonic()
    expect(job.do("progress", [0.25, "a quarter"]), None)
    await_progress(t, job.id, 250_000, "a quarter")
    for step in range(1, 201):
        expect(job.do("progress", [step / 200, f"step {step}"]), None)
    await_progress(t, job.id, 1_000_000, "step 200")
    sent, seconds = len(t.proxy.requests("progress")), time.monotonic() - started
    assert sent <= 2 + 5 * seconds, f"{sent} reports in {seconds:.1f} s"
    for done in (-0.1, 1.5):
        assert job.do("progress", [done, ""]), f"a progress of {done} is not an error"
    t.complete(job)


@case(hosted=NO_NETWORK)
def progress_never_holds_up_a_handler(t: Trial) -> None:
    t.worker()
    for fault in (Fault("silence", stalls=True), problem(404, "not-found")):
        t.proxy.inject("progress", [fault])
        job = t.start()
        expect(job.do("progress", [0.5, ""]), None)
        t.until("the report", lambda: not t.proxy.remaining("progress"))
        expect(job.do("progress", [0.6, ""]), None)
        t.await_requests("renew")
        t.complete(job)
    call = t.call()
    job = t.job()
    expect(job.do("progress", [0.5, "ignored"]), None)
    job.finish()
    expect(call.read(), b"done")
    expect([one for one in t.proxy.requests("progress") if b"ignored" in one.body], [])


@case(each_style=True)
def first_chunk_reaches_the_cli_before_the_second_exists(t: Trial) -> None:
    t.worker()
    line = [t.cluster.quorate, "call", "generator", "--input", "", "--deadline", "5m"]
    cli = subprocess.Popen(line, env=t.env, stdout=subprocess.PIPE, bufsize=0)
    t.cleanup.enter_context(cli)
    t.cleanup.callback(cli.kill)
    assert cli.stdout
    job, printed = t.job(), select.poll()
    printed.register(cli.stdout, select.POLLIN)
    job.emit("first")
    t.until("the first chunk", lambda: printed.poll(0))
    expect(cli.stdout.read(100), b"first")
    job.emit("second")
    job.finish("")
    expect((cli.communicate(timeout=t.timeout)[0].strip(), cli.returncode), (b"second", 0))


@case(each_style=True)
def task_output_is_followed_while_it_runs(t: Trial) -> None:
    t.worker()
    job = t.start("generator", retry={"backoff_ms": 10})
    events = t.open("GET", f"/v1/tasks/{job.id}/output")
    job.emit("lost")
    expect_output(events, 1, 0, b"lost")
    job.send("raise", ["error", "boom"])
    job = t.job(job.id)
    job.emit("one ")
    expect_output(events, 2, 0, b"one ")
    job.do("yield", ["bytes", [255, 0]])
    expect_output(events, 2, 4, b"\xff\x00")
    job.finish("end")
    expect_output(events, 2, 6, b"end")
    name, task = events.event()
    expect((name, task["state"]), ("task", "completed"))
    expect(t.result(job.id, attempts=2), b"one \xff\x00end")


@case(each_style=True, rust="`write` takes bytes, by its type")
def other_values_become_lines_of_json(t: Trial) -> None:
    t.worker()
    call, values = t.call("generator"), [{"a": ["é\n"]}, 7, [True]]
    job = t.job()
    for value in values:
        job.do("yield", ["json", value])
    job.finish("")
    *lines, rest = call.read().split(b"\n")
    expect(([json.loads(line) for line in lines], rest), (values, b""))


@case()
def output_and_progress_stay_out_of_the_log(t: Trial) -> None:
    t.worker()
    chunk, reply, note, logged = (uuid.uuid4().hex for _ in range(4))
    task = t.start("generator")
    task.emit(chunk)
    expect_output(t.open("GET", f"/v1/tasks/{task.id}/output"), 1, 0, chunk.encode())
    task.do("progress", [0.5, note])
    await_progress(t, task.id, 500_000, note)
    call = t.call("generator", stream=True)
    job = t.job()
    job.emit(reply)
    expect(call.read(len(reply)), reply.encode())
    job.finish("")
    call.read()
    # A later result is found, so the search would find the others.
    job = t.start()
    job.finish(logged)
    t.result(job.id)
    found = [is_on_disk(t, marker) for marker in (logged, chunk, reply, note)]
    expect(found, [True, False, False, False])


@case(each_style=True)
def cancelled_generator_is_closed(t: Trial) -> None:
    """The handler never looks for a cancellation, so only closing it ends the connection."""
    t.worker()
    task, call = t.start("generator"), t.call("generator", stream=True)
    callee = t.job()
    callee.emit("one")
    expect(call.read(3), b"one")
    call.close()
    t.cancel(task.id)
    for job in (task, callee):
        t.until("the generator to be closed", partial(is_closed, job))


@case()
def failure_after_a_chunk_cuts_the_reply(t: Trial) -> None:
    t.worker()
    for step, argument in (("raise", ["error", "boom"]), ("retry-later", 0)):
        call = t.call("generator", stream=True, idempotent=True)
        job = t.job()
        job.emit("one")
        expect(call.read(3), b"one")
        job.send(step, argument)
        with suppress(IncompleteRead, ConnectionError):
            raise AssertionError(f"the reply looks complete after {step}: {call.read()!r}")


@case(each_style=True, hosted=NO_NETWORK)
def waiting_chunks_are_merged(t: Trial) -> None:
    t.worker()
    call = t.call("generator", stream=True)
    job, parts = t.job(), [f"{n}," for n in range(100)]
    t.proxy.rule = lambda request: page(503) if request.kind == "output" else None
    for part in parts:
        job.emit(part)
    t.proxy.rule = lambda _: None
    whole = "".join(parts).encode()
    expect(call.read(len(whole)), whole)
    job.finish("")
    expect(call.read(), b"")
    offsets = {request.json()["offset"] for request in t.proxy.requests("output")}
    assert len(offsets) <= 3, f"100 chunks were sent at the offsets {sorted(offsets)}"


@case(each_style=True, hosted=NO_NETWORK)
def unsent_output_holds_a_generator_back(t: Trial) -> None:
    t.worker()
    call = t.call("generator", stream=True)
    job, size, produced = t.job(), 600_000, 0
    t.proxy.rule = lambda request: page(503) if request.kind == "output" else None
    while True:
        job.send("yield", ["zeros", size])
        produced += size
        if job.is_silent_for(2):
            break
        job.receive()
        assert produced < 4 * MIB, f"the generator is {produced} bytes ahead"
    t.proxy.rule = lambda _: None
    job.finish("end")
    expect(call.read(), bytes(produced) + b"end")


@case()
def output_above_64_mib_fails_for_good(t: Trial) -> None:
    t.worker()
    job = t.start("generator")
    job.send("yield", ["zeros", 64 * MIB + 1])
    job.finish()
    task = t.await_state(job.id, "dead-letter")
    assert task["attempts"] == 1 and ("limit" in task["error"] or "MiB" in task["error"]), task


@case(hosted=NO_NETWORK)
def refused_output_goes_with_the_result(t: Trial) -> None:
    t.proxy.rule = lambda request: problem(404, "not-found") if request.kind == "output" else None
    t.worker()
    task = t.start("generator")
    call = t.call("generator", stream=True)
    jobs = [task, t.job()]
    # Parts that leave together would be one request of another kind.
    jobs[0].emit("one ")
    t.until("the first refusal", lambda: t.proxy.requests("output"))
    jobs[1].emit("one ")
    t.until("both refusals", lambda: len({one.target for one in t.proxy.requests("output")}) == 2)
    t.await_requests("renew")
    for job in jobs:
        job.emit("two ")
        job.finish("three")
    expect((t.result(task.id), call.read()), (b"one two three", b"one two three"))
