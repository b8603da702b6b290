"""Each way in which a handler can end. Whichever it is, only that attempt ends."""

import json
import os
import re
from itertools import product

from ..api import decode, expect
from ..table import case
from ..trial import MIB, Job, Trial

ONCE = {"attempts_max": 1}
REASON_BYTES_MAX = 4096

# Each language's ways to fail, and a pattern for the first line of the reason.
FAILURES = {
    "python": {
        "error": "^ValueError: boom$",
        "system-exit": "SystemExit",
        "keyboard-interrupt": "KeyboardInterrupt",
        "generator-exit": "GeneratorExit",
        "exception-group": "BaseExceptionGroup",
        "cancelled-error": "CancelledError",
        "stop-iteration": "StopIteration",
        "timeout-error": "^TimeoutError: boom$",
        "client-error": "^ConflictError: boom$",
        "unprintable": "Unprintable",
        "surrogate": "^ValueError: boom",
        "recursion": "^RecursionError",
    },
    "typescript": {
        "error": "^RangeError: boom$",
        "string": "boom",
        "undefined": "undefined",
        "null": "null",
        "symbol": "boom",
        "bare-object": ".",
        "abort-error": "^AbortError: boom$",
        "client-error": "^ConflictError: boom$",
        "unprintable": ".",
        "surrogate": "^Error: boom",
        "recursion": "^RangeError",
    },
    "rust": {
        "error": "boom",
        "io-error": "boom",
        "panic": "boom",
        "panic-without-message": "panic",
        "unprintable": "panic",
    },
}
# Only a handler that has its own process can end that process and spare the worker.
CRASHES = {"exit-process": "exited with code 3", "kill-process": "killed by SIGKILL"}
# The values that have no JSON, and a pattern for how the reason names each.
UNENCODABLE = {
    "python": {"nan": "(?i)nan|float", "set": "set", "cycle": "(?i)circular", "object": "object"},
    "typescript": {
        "nan": "NaN",
        "map": "Map",
        "set": "Set",
        "cycle": "(?i)circular|cycl",
        "bigint": "(?i)bigint",
        "function": "(?i)function",
    },
}


def reason(t: Trial, job: Job) -> str:
    """Waits for a dead letter, and returns the reason that its worker gave."""
    task = t.await_state(job.id, "dead-letter")
    expect((task["attempts"], task["failures"]), (1, 1))
    text = t.reported_reason(job.id)
    assert len(text.encode()) <= REASON_BYTES_MAX, f"the reason has {len(text.encode())} bytes"
    return text


def assert_matches(pattern: str, text: str, what: str) -> None:
    assert re.search(pattern, text), f"{what}: {text!r:.600} does not match {pattern!r}"


@case(each_style=True)
def results_of_any_size_arrive_unchanged(t: Trial) -> None:
    t.worker()
    for data in (b"", "\ufeffé".encode(), b"\xff\x00", os.urandom(65_537), os.urandom(900_000)):
        job = t.start(data=data)
        job.send("return", ["input", None])
        expect(t.result(job.id), data)
        call = t.call(data=data)
        t.job().send("return", ["input", None])
        expect(call.read(), data)
    # These fields end standing credits, so they are only for a stuck job.
    for exchange in t.proxy.requests("exchange"):
        expect(exchange.json().keys() & {"max_leases", "max_calls"}, set())


@case()
def json_input_may_start_with_a_byte_order_mark(t: Trial) -> None:
    t.worker()
    job = t.start(data='\ufeff{"a": ["é"]}'.encode(), retry=ONCE)
    job.send("return", ["parsed", None])
    expect(json.loads(t.result(job.id)), {"a": ["é"]})


@case(each_style=True)
def any_failure_ends_only_its_attempt(t: Trial) -> None:
    t.worker()
    bystander = t.start()
    failures = FAILURES[t.language] | (CRASHES if t.subject.style == "process" else {})
    for capability in ("plain", "generator"):
        for ending, pattern in failures.items():
            job = t.start(capability, retry=ONCE)
            job.send("raise", [ending, "boom"])
            assert_matches(pattern, reason(t, job).partition("\n")[0], f"{capability} {ending}")
    for ending, pattern in failures.items():
        call = t.call()
        t.job().send("raise", [ending, "boom"])
        detail = call.problem(502)
        assert_matches(pattern.strip("^$"), detail, f"call {ending}")
        assert "\n" not in detail, f"a call's error has several lines: {detail!r}"
    t.complete(bystander)


@case(each_style=True, rust="a handler's result is bytes, by its type")
def unencodable_result_is_an_error_that_names_it(t: Trial) -> None:
    t.worker()
    for name, pattern in UNENCODABLE[t.language].items():
        for capability, step in (("plain", "return"), ("generator", "yield")):
            job = t.start(capability, retry=ONCE)
            job.send(step, ["unencodable", name])
            assert_matches(pattern, reason(t, job).partition("\n")[0], f"{step} {name}")
            job.await_stop()
    t.complete(t.start())


@case(each_style=True)
def failed_attempt_is_retried(t: Trial) -> None:
    t.worker()
    first = t.start(labels={"a": "b"}, retry={"backoff_ms": 10})
    first.send("raise", ["error", "boom"])
    second = t.job(first.id)
    expect((first.attempt, second.attempt, second.facts["labels"]), (1, 2, {"a": "b"}))
    t.complete(second, attempts=2)


@case(each_style=True)
def permanent_failure_is_not_retried(t: Trial) -> None:
    t.worker()
    job = t.start()
    job.send("raise", ["permanent", "bad input"])
    assert_matches(r"\A(PermanentError: )?bad input\Z", reason(t, job), "the reason")
    assert_matches("bad input", t.task(job.id)["error"], "the task's error")
    call = t.call(idempotent=True)
    t.job().send("raise", ["permanent", "bad input"])
    assert_matches("bad input", call.problem(502), "the call's error")


@case()
def reply_above_the_limit_fails_the_call(t: Trial) -> None:
    t.worker()
    call = t.call(idempotent=True)
    t.job().send("return", ["zeros", 2 * MIB])
    assert_matches("limit", call.problem(502), "the call's error")


@case(each_style=True)
def reason_has_the_innermost_frames(t: Trial) -> None:
    """Rust has no stack to show, and gives the location of the `?` or the panic."""
    endings, frame = ("error", "deep"), "innermost"
    if t.language == "rust":
        endings, frame = ("io-error", "panic"), "conformance_worker.rs:"
    t.worker()
    for ending, message in product(endings, ("boom", "é" * 5000)):
        job = t.start(retry=ONCE)
        job.send("raise", [ending, message])
        first, _, trace = reason(t, job).partition("\n")
        assert_matches(rf"^\S+: {message[:4]}", first, "the first line")
        assert_matches(frame, trace, "the trace")
        why = json.dumps(t.api.json("GET", f"/v1/tasks/{job.id}/why"))
        assert frame in why, f"the task's history lacks the trace: {why:.600}"


@case()
def long_reason_is_cut_at_a_character(t: Trial) -> None:
    t.worker()
    for padding in ("", "a", "ab"):
        job = t.start(retry=ONCE)
        job.send("raise", ["error", padding + "€" * 5000])
        text = reason(t, job)
        assert "€€€" in text and "\ufffd" not in text, text


@case(each_style=True)
def retry_without_a_delay_is_not_a_hand_back(t: Trial) -> None:
    """A `delay_ms` of 0 is reserved for a job that the worker could not start."""
    t.worker()
    job = t.start()
    job.send("retry-later", 0)
    t.complete(t.job(job.id), attempts=2)
    call = t.call()
    t.job().send("retry-later", 0)
    t.job().finish()
    expect(call.read(), b"done")
    if not t.subject.is_hosted:
        expect({request.json()["delay_ms"] for request in t.proxy.requests("defer")}, {1})


@case()
def broadcast_reaches_the_handler(t: Trial) -> None:
    worker = t.worker()
    t.complete(t.start())
    path = f"/v1/swarms/all/broadcast?namespace={t.namespace}&deadline_ms=120000"
    broadcast = t.open("POST", f"{path}&capability=generator&replies=true", b"")
    job = t.job()
    expect(job.facts["swarm"], "all")
    job.emit("one ")
    job.finish("two")
    replies = json.loads(broadcast.read())["replies"]
    assert all(worker.is_agent(one["name"]) for one in replies), replies
    expect([decode(one["result"]) for one in replies], [b"one two"])
    expect(t.proxy.requests("output"), [])
