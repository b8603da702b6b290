"""`run_code` makes each tool call a step, and trusts neither the code nor its runner."""

import json
from signal import SIGKILL
from typing import Any
from urllib.parse import quote

from ..api import Json, expect
from ..mock_runner import MockRunner, calls
from ..runs import OUTAGE, Run, assert_idle, fail, skip_time
from ..table import NO_PROCESS, case
from ..trial import Job, Trial
from .once import await_doubt

DONE = {"value": 7}


def start(t: Trial, *script: Json | str, **fields: object) -> tuple[Run, MockRunner]:
    runner = MockRunner(t, *script)
    t.worker()
    return Run.submit(t, "plan", **fields), runner


def result_of(run: Run) -> Any:
    return json.loads(run.await_end("completed")["result"]["text"])


def running_tools(t: Trial, run: Run, *names: str) -> list[Job]:
    """Waits until all these tools run at the same time."""
    jobs = {job.step: job for job in [t.job(run.id) for _name in names]}
    expect(set(jobs), set(names))
    return [jobs[name] for name in names]


def approvals(t: Trial, run: Run, count: int) -> list[Json]:
    """Waits until the run suspends with this many requests for approval, as an approver reads them."""

    def probe() -> list[Json] | None:
        awaited = (run.task().get("waiting") or {}).get("on", [])
        lines = t.api.send("GET", f"/v1/tasks/{run.id}/events?follow=false", None, "").splitlines()
        events = [json.loads(line[5:]) for line in lines if line.startswith(b"data:")]
        data = [json.loads(one["data"]["text"]) for one in events if one.get("kind") == "data"]

        pending = [one for one in data if isinstance(one, dict) and one["signal"] in awaited]
        return pending if len(pending) == count else None

    return t.until(f"{count} requests for approval", probe)


def answer(run: Run, approval: Json, value: str = "true") -> None:
    run.signal(quote(approval["signal"], safe=""), value)


@case()
def rounds_run_in_parallel_and_keep_their_order_clock_and_seed(t: Trial) -> None:
    values = [None, 1.5, "é", {"a": [True]}]
    echo = {"call": 2, "tool": "echo", "arguments": values, "keywords": {"limit": 3}}
    script = calls((0, "price", "a"), (1, "price", "b")), {"calls": [echo]}
    run, runner = start(t, *script, {"value": {"total": 3}, "printed": "hi\n"})

    first, second = running_tools(t, run, "price-a", "price-b")
    second.finish()
    run.await_entry("plan/1/price")
    first.finish()

    expect(result_of(run), [{"total": 3}, "hi\n", None])
    refusal = "error: the arguments do not fit: pass them by position, without keywords"
    echoed = refusal if t.language == "typescript" else [*values, {"limit": 3}]
    expect(runner.outcomes(), ["done", "done", echoed])

    last = runner.requests[-1]
    expect([one["call"] for one in last["rounds"][0]["results"]], [0, 1])
    expect((last["source"], last["tools"]), ("the source", ["price", "refund", "echo"]))

    journal = run.journal()
    verdicts = [json.loads(journal[name]["value"]["text"]) for name in ("plan", "plan/round/1")]
    expect([one["clock_ms"] for one in verdicts], [last["clock_ms"], last["rounds"][0]["clock_ms"]])
    expect((verdicts[0]["seed"], verdicts[0]["runner"]), (last["seed"], "mock"))


@case()
def error_limit_and_lie_are_results(t: Trial) -> None:
    raised = {"error": {"type": "KeyError", "message": "'x'", "line": 3}, "printed": "so far"}
    run, runner = start(t, raised)
    expect(result_of(run), [None, "so far", ["KeyError", "'x'", 3, "KeyError on line 3: 'x'"]])

    answers: list[tuple[Json | str, str]] = [
        ({"fails": "the agent refused its input: too slow"}, "LimitError: too slow"),
        (calls((0, "price", "a"), (1, "drop_table", "orders")), "`drop_table` is not one of"),
        ('{"runner": "mock", "value": NaN}', "RunnerError: "),
    ]
    for runner.script[0], words in answers:
        _value, _printed, (_type, _message, line, text) = result_of(Run.submit(t, "plan"))
        assert words in text and line is None, text


@case()
def large_integer_is_exact_or_refused(t: Trial) -> None:
    wide = 10**30 + 1
    run, runner = start(t, calls((0, "echo", wide)), {"value": wide})

    value, _printed, error = result_of(run)
    [echoed] = runner.outcomes()
    if t.language == "python":
        expect((value, echoed), (wide, [wide]))
    else:
        expect((value, error[0]), (None, "LimitError"))
        assert "as a string" in str(echoed), echoed


@case()
def only_true_approves_and_other_tools_go_on(t: Trial) -> None:
    made = calls((0, "refund", "a"), (1, "refund", "b"), (2, "refund", "c"), (3, "price", "d"))
    run, runner = start(t, made, DONE)
    run.finish_steps("price-d")

    first, second, third = approvals(t, run, 3)
    expect((first["type"], first["tool"], first["args"]), ("approval", "refund", ["a"]))
    answer(run, second)
    run.finish_steps("refund-b")
    answer(run, first, '"true"')
    answer(run, third, "1")

    expect(result_of(run)[0], 7)
    denied = "error: the call was not approved"
    expect(runner.outcomes(), [f"{denied}: true", "done", denied, "done"])


@case()
def nobody_is_asked_to_approve_arguments_that_do_not_fit(t: Trial) -> None:
    call = {"call": 0, "tool": "refund", "arguments": ["a"], "keywords": {"twice": True}}
    run, runner = start(t, {"calls": [call]}, DONE)

    expect(result_of(run)[0], 7)
    [refusal] = runner.outcomes()
    assert str(refusal).startswith("error: the arguments do not fit: "), refusal
    events = t.api.send("GET", f"/v1/tasks/{run.id}/events?follow=false", None, "")
    assert b"approval" not in events, events


@case()
def approval_does_not_cover_the_call_of_a_later_try(t: Trial) -> None:
    run, runner = start(t, calls((0, "refund", "small"), (1, "refund", "b")), {"mismatch": "-"})
    earlier = approvals(t, run, 2)
    answer(run, earlier[0], "false")
    answer(run, earlier[1], "false")
    run.await_pause("no longer makes its recorded calls", "--from plan")

    runner.script = [calls((0, "refund", "large")), DONE]
    run.retry(from_step="plan")

    [later] = approvals(t, run, 1)
    expect(later["args"], ["large"])
    assert later["signal"] != earlier[0]["signal"]
    answer(run, later)
    run.finish_steps("refund-large")
    expect(result_of(run)[0], 7)


@case()
def code_reads_only_a_permanent_error_also_after_a_replay(t: Trial) -> None:
    run, runner = start(t, calls((0, "price", "a"), (1, "price", "b"), (2, "refund", "c")), DONE)
    broken, unknown = running_tools(t, run, "price-a", "price-b")
    unknown.send("raise", ["permanent", "no such item"])
    fail(broken)
    fail(run.step("price-a"))

    [approval] = approvals(t, run, 1)
    answer(run, approval, "false")

    expect(result_of(run)[0], 7)
    expect(runner.outcomes()[:2], ["error: the tool `price` failed", "error: no such item"])
    assert OUTAGE in run.journal()["plan/0/price"]["error"]


@case()
def large_values_pass_as_blobs_up_to_the_limit(t: Trial) -> None:
    fits, too_large = "x" * (100 << 10), "y" * (500 << 10)
    run, runner = start(t, calls((0, "echo", fits)), calls((1, "echo", too_large)), DONE)

    expect(result_of(run)[0], 7)
    echoed, refused = runner.outcomes()
    expect(echoed, [fits])
    assert str(refused).startswith("error: the tool has run, but its result has"), refused


@case(hosted=NO_PROCESS)
def killed_worker_repeats_no_recorded_call_or_verdict(t: Trial) -> None:
    runner = MockRunner(t, calls((0, "price", "a"), (1, "price", "b")), DONE)
    worker = t.worker()
    run = Run.submit(t, "plan")
    running_tools(t, run, "price-a", "price-b")[0].finish()
    run.await_entry("plan/0/price")

    worker.signal(SIGKILL)
    runner.script[0] = calls((0, "price", "another"))
    t.worker(name=worker.name)

    run.finish_steps("price-b")
    expect(result_of(run)[0], 7)
    expect(runner.outcomes(), ["done", "done"])


@case()
def tool_that_runs_once_pauses_in_doubt(t: Trial) -> None:
    run, runner = start(t, calls((0, "refund", "a")), DONE)
    answer(run, approvals(t, run, 1)[0])
    fail(run.step("refund-a"))
    await_doubt(run, "plan/0/refund")

    run.supply(quote("plan/0/refund", safe=""), "receipt 7")
    expect(result_of(run)[0], 7)
    expect(runner.outcomes(), ["receipt 7"])


@case()
def absent_runner_names_its_command_and_the_run_goes_on_with_one(t: Trial) -> None:
    t.worker()
    run = Run.submit(t, "plan")

    def has_failed() -> bool:
        error = run.task().get("run", {}).get("failing", {}).get("error", "")
        return "quorate agent install-runner python" in error

    def has_ended() -> bool:
        skip_time(t, 10_000)
        return "finished" in run.task()

    t.until("the step to fail", has_failed)
    MockRunner(t, DONE)
    t.until("the run to end", has_ended)
    expect(result_of(run)[0], 7)


@case()
def misspelt_approval_runs_nothing(t: Trial) -> None:
    runner = MockRunner(t, calls((0, "refund", "a")))
    t.worker()

    run = Run.submit(t, "misspelt-plan")

    error = t.until("the run to stop", lambda: run.task().get("error"))
    assert "`approve` has `refunds`, which is not in `tools`" in error, error
    expect(runner.requests, [])


@case()
def stop_interrupts_a_turn_that_awaits_approval(t: Trial) -> None:
    MockRunner(t, calls((0, "refund", "a")))
    t.worker()
    turn = Run.send(t, "plan")
    approvals(t, turn, 1)

    turn.stop()

    turn.finish_steps("undo")
    turn.await_end("cancelled")
    assert_idle(t)
