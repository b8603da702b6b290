"""Tests `quorate.pydantic_ai` on a real node, with scripted models."""

import asyncio
import itertools
import json
import os
import re
import subprocess
import sys
import unittest
from collections import defaultdict
from pathlib import Path
from urllib.request import Request, urlopen

import pytest
from pydantic_ai import (
    Agent,
    BinaryContent,
    FunctionToolset,
    ModelHTTPError,
    ModelMessage,
    ModelRetry,
    RunUsage,
    UsageLimitExceeded,
    UsageLimits,
)
from pydantic_ai.capabilities import ModelFallback
from pydantic_ai.exceptions import UserError
from pydantic_ai.external_events import wait_for_external_event
from pydantic_ai.models.function import DeltaThinkingPart
from python.tests.test_surface import check
from python.tests.waiting import WAIT, until
from scripts import Script, add_pay, call

import quorate.pydantic_ai
from quorate import ConflictError, PermanentError
from quorate.pydantic_ai import QuorateDurability, run_agent

GUIDE = Path(__file__).resolve().parents[2] / "docs/guides/pydantic-ai.md"
numbers = itertools.count()


class Chat:
    """A session whose turns wait for a signal at their end, so that each is replayed in full."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._capability = f"chat-{next(numbers)}"
        self.client = cluster.client()
        self.session = self.client.session(self._capability, "one")
        self.worker = cluster.worker()
        self.outputs = []

    def start(self, agent, **options):
        async def run(job, message):
            return (await run_agent(job, agent, message, **options)).output

        self.start_with(run)

    def start_with(self, run):
        @self.worker.session(self._capability)
        async def handle(job, message: str):
            self.outputs.append(await run(job, message))
            await job.signal("replay")

        self._cluster.start(self.worker)
        self.send("hi")

    def send(self, message):
        self.outputs.clear()
        self.turn = self.session.send(message)

    def is_waiting(self):
        task = self.client.task(self.turn)
        assert task.state != "dead-letter", task.error
        return "waiting" in task.record

    def finish(self):
        until(lambda: (bool(self.outputs), self.is_waiting()) == (True, True))
        self.session.signal("replay")
        self.client.result(self.turn, timeout=WAIT)

        first, replayed = self.outputs
        assert first == replayed
        return first

    def events(self, type=None):
        data = [it.json() for it in self.session.events(follow=False) if it.kind == "data"]
        return [event for event in data if type in (None, event["type"])]

    def approvals(self, count):
        until(lambda: self.is_waiting() and len(self.events("approval")) == count)
        return [event["signal"] for event in self.events("approval")]

    def steps(self):
        entries = self.client.journal(self.turn)
        return [it.name for it in entries if it.kind == "step" and not it.name.startswith("$")]


@pytest.fixture
def chat(cluster):
    chat = Chat(cluster)
    yield chat
    chat.worker.stop()


def test_steps_and_events_with_a_model_retry(chat):
    answer = [DeltaThinkingPart(content="Hm"), "Pa", "id"]
    script = Script([call("a", "pay", amount=-1)], [call("b", "pay", amount=1)], answer)
    paid = add_pay(script.agent)
    chat.start(script.agent)

    assert chat.finish() == "Paid"
    assert paid == [-1, 1]
    # Suspended tasks depend on these names.
    names = ["model", "pay:a/call", "model~2", "pay:b/call", "model~3"]
    assert chat.steps() == [f"agent/{name}" for name in names]
    assert chat.events() == [
        {"type": "tool", "call": "a", "tool": "pay", "args": {"amount": -1}},
        {"type": "result", "call": "a", "outcome": "retried"},
        {"type": "tool", "call": "b", "tool": "pay", "args": {"amount": 1}},
        {"type": "result", "call": "b", "outcome": "success"},
        {"type": "thinking", "text": "Hm"},
        {"type": "text", "text": "Pa"},
        {"type": "text", "text": "id"},
    ]


def test_parallel_calls_overlap_and_keep_their_results(chat):
    ids = [f"{'long' * 80}{number}" for number in range(8)]
    script = Script([call(id, "echo", number=it) for it, id in enumerate(ids)], ["ok"])
    may_end = [asyncio.Event() for _ in ids]
    may_end[-1].set()
    ended = []

    @script.agent.tool_plain
    async def echo(number: int) -> int:
        await may_end[number].wait()
        ended.append(number)
        may_end[number - 1].set()
        return number

    chat.start(script.agent, history="history")
    chat.finish()

    assert ended == [7, 6, 5, 4, 3, 2, 1, 0]
    replayed = chat.session.state("history")[2]["parts"]
    assert [(it["content"], it["tool_call_id"]) for it in replayed] == list(enumerate(ids))
    assert sorted(event["call"] for event in chat.events("result")) == ids


def test_history_has_only_the_completed_turns(chat):
    long = "é" * 100_000
    script = Script([long], [UserError("no")], ["bye"])
    chat.start(script.agent, history="history")
    chat.finish()
    chat.send("fails")
    until(lambda: chat.session.info().status == "paused")
    chat.client.cancel(chat.turn, grace=0)
    chat.send("again")

    assert chat.finish() == "bye"
    assert [it.parts[0].content for it in script.requests[-1]] == ["hi", long, "again"]
    assert len(chat.session.state("history")) == 4


def test_only_true_approves_and_in_any_order(chat):
    answers = [True, False, "too much", None, 1, b"\xff"]
    script = Script([call(f"c{it}", "pay", amount=it) for it in range(6)], ["ok"])
    paid = add_pay(script.agent, requires_approval=True)
    chat.start(script.agent)

    signals = chat.approvals(6)
    for index in reversed(range(6)):
        until(chat.is_waiting)
        assert not paid
        chat.session.signal(signals[index], answers[index])
    chat.finish()

    assert paid == [0]
    assert "too much" in script.last_results()["c2"]
    decisions = [(event["signal"], event["approved"]) for event in chat.events("decision")]
    assert decisions == [(signal, signal == signals[0]) for signal in reversed(signals)]


def test_a_repeated_approval_does_not_approve_the_next_turn(chat):
    script = Script(*[[call("a", "pay", amount=1)], ["ok"]] * 2)
    paid = add_pay(script.agent, requires_approval=True)
    chat.start(script.agent)
    [signal] = chat.approvals(1)
    chat.session.signal(signal, True)
    chat.finish()

    chat.send("again")
    chat.approvals(2)
    with pytest.raises(ConflictError):
        chat.session.signal(signal, True)
    assert paid == [1]


def test_a_timeout_denies_and_large_arguments_are_left_out(chat):
    script = Script([call("a", "pay", amount=1, note="x" * 70_000)], ["ok"], approval_timeout=0.2)
    paid = add_pay(script.agent, requires_approval=True)
    chat.start(script.agent)
    chat.finish()

    assert not paid
    assert [event["args"] for event in chat.events("approval")] == [None]


@pytest.mark.parametrize("is_one_step", [True, False])
def test_sub_agent(chat, is_one_step):
    outer = Script([call("a", "ask")], ["outer"])
    inner = Script([call("b", "pay", amount=1)], ["inner"], name="sub")
    paid = add_pay(inner.agent, requires_approval=not is_one_step)

    @outer.agent.tool_plain(durable=is_one_step)
    async def ask() -> str:
        return (await inner.agent.run("hi")).output

    chat.start(outer.agent)
    if not is_one_step:
        chat.session.signal(*chat.approvals(1), True)
    chat.finish()

    assert paid == [1]
    names = ["call"] if is_one_step else ["sub/model", "sub/pay:b/call", "sub/model~2"]
    assert chat.steps()[1:-1] == [f"agent/ask:a/{name}" for name in names]
    texts = [(event["text"], event.get("parent")) for event in chat.events("text")]
    assert texts == [("inner", "a"), ("outer", None)]


@pytest.mark.parametrize("is_one_step", [True, False])
def test_readers_can_tell_two_sub_agents_in_one_tool_apart(chat, is_one_step):
    both_have_begun = asyncio.Barrier(2).wait
    outer = Script([call("a", "ask")], ["ok"])
    inner = Script(["A1", both_have_begun, "A2"], ["B1", both_have_begun, "B2"], name="sub")

    @outer.agent.tool_plain(durable=is_one_step)
    async def ask() -> None:
        await asyncio.gather(inner.agent.run("hi"), inner.agent.run("hi"))

    chat.start(outer.agent)
    chat.finish()

    *tokens, reply = chat.events("text")
    assert reply == {"type": "text", "text": "ok"}
    assert {(event["parent"], event["agent"]) for event in tokens} == {("a", "sub")}
    assert {event["text"] for event in tokens[:2]} == {"A1", "B1"}
    texts = defaultdict(str)
    for event in tokens:
        texts[event["run"]] += event["text"]
    assert sorted(texts.values()) == ["A1A2", "B1B2"]


@pytest.mark.parametrize("is_one_step", [True, False])
@pytest.mark.parametrize(("rounds", "width", "expected"), [(2, 1, 13), (1, 2, 12)])
def test_the_usage_of_sub_agents_survives_suspensions(chat, rounds, width, expected, is_one_step):
    """In each round, tools ask an expert that makes five requests, and then the turn suspends."""
    asks = [call(f"ask{number}", "ask") for number in range(width)]
    outer = Script(*[[*asks, call("pay", "pay", amount=1)]] * rounds, ["ok"])
    add_pay(outer.agent, requires_approval=True)
    all_have_begun = asyncio.Barrier(width).wait

    @outer.agent.tool(durable=is_one_step)
    async def ask(ctx) -> str:
        return (await experts[ctx.tool_call_id].agent.run("hi", usage=ctx.usage)).output

    def expert():
        thinks = [[call("b", "pay", amount=0)]] * 4
        script = Script(*[*thinks, [all_have_begun, "yes"]] * rounds, name="expert")
        add_pay(script.agent)
        return script

    experts = {f"ask{number}": expert() for number in range(width)}

    async def run(job, message):
        return (await run_agent(job, outer.agent, message)).usage

    chat.start_with(run)
    for count in range(1, rounds + 1):
        chat.session.signal(chat.approvals(count)[-1], True)
    usage = chat.finish()

    requests = [request for it in (outer, *experts.values()) for request in it.requests]
    assert type(usage) is RunUsage
    assert usage.requests == len(requests) == expected
    assert usage.tool_calls == rounds * (5 * width + 1)
    # The scripted model counts 50 tokens for each request.
    assert usage.input_tokens == 50 * expected


@pytest.mark.parametrize(("limit", "expected"), [(None, 15), (10, 10)])
def test_a_usage_limit_counts_requests_from_before_a_suspension(chat, limit, expected):
    one_round = [call("a", "ask"), call("b", "pay", amount=1)]
    outer = Script(*[one_round] * 4, ["ok"])
    add_pay(outer.agent, requires_approval=True)
    expert = Script(*[["yes"]] * 10, name="expert")
    questions = [3, 3, 2, 2]
    limits = UsageLimits(request_limit=limit)

    @outer.agent.tool
    async def ask(ctx) -> None:
        for _ in range(questions.pop(0)):
            await expert.agent.run("hi", usage=ctx.usage, usage_limits=limits)

    async def run(job, message):
        try:
            return (await run_agent(job, outer.agent, message, usage_limits=limits)).usage.requests
        except PermanentError as error:
            return type(error.__cause__)

    chat.start_with(run)
    for count in range(1, 3 if limit else 5):
        chat.session.signal(chat.approvals(count)[-1], True)

    assert chat.finish() == (UsageLimitExceeded if limit else 15)
    assert len(outer.requests) + len(expert.requests) == expected


def test_concurrent_runs_have_their_own_stable_ids(chat):
    script = Script(["one"], ["two"])

    async def run(job, message):
        runs = [run_agent(job, script.agent, message, timeout=WAIT) for _ in range(2)]
        return {(it.run_id, it.conversation_id): it.output for it in await asyncio.gather(*runs)}

    chat.start_with(run)
    assert sorted(chat.finish().values()) == ["one", "two"]


@pytest.mark.parametrize("retries", [0, 1])
def test_a_broken_stream_leaves_no_tokens(chat, retries):
    broken = ["lost", ModelHTTPError(503, "model")]
    script = Script(broken, ["kept"], model_step={"retries": retries, "backoff": 0})
    chat.start(script.agent)

    assert chat.finish() == "kept"
    assert chat.events() == [{"type": "text", "text": "kept"}]


def test_a_fallback_is_replayed(chat):
    spare = Script(["spare"]).model
    options = {"capabilities": [ModelFallback(spare)], "models": {"spare": spare}}
    script = Script([ModelHTTPError(503, "model")], **options)
    chat.start(script.agent)

    assert chat.finish() == "spare"
    assert len(script.requests) == 1


def test_a_rejected_answer_is_marked(chat):
    script = Script(["bad"], ["good"])

    @script.agent.output_validator
    def validate(output: str) -> str:
        if output == "bad":
            raise ModelRetry("try again")
        return output

    chat.start(script.agent)
    chat.finish()
    assert [it.get("text", it["type"]) for it in chat.events()] == ["bad", "rejected", "good"]


def test_a_tool_is_retried_until_an_error_that_no_retry_can_fix(chat):
    script = Script([call("a", "fail")], tool_step={"backoff": 0})
    errors = [OSError(), UsageLimitExceeded("spent"), OSError()]

    @script.agent.tool_plain(metadata={"quorate": {"retries": 5}})
    def fail() -> None:
        raise errors.pop(0)

    async def run(job, message):
        with pytest.raises(PermanentError) as raised:
            await run_agent(job, script.agent, message)
        return isinstance(raised.value.__cause__, UsageLimitExceeded)

    chat.start_with(run)
    assert chat.finish()
    assert len(errors) == 1


def test_a_long_answer_fits_the_limit_on_a_steps_events(chat):
    tokens = [f"{number} " for number in range(25_000)]
    chat.start(Script(tokens).agent)

    assert chat.finish() == "".join(tokens)
    assert "".join(event["text"] for event in chat.events()) == "".join(tokens)


@pytest.mark.parametrize("events", [True, False])
def test_an_event_stream_handler_sees_each_event_once(chat, events):
    seen = []

    async def handle(_, stream):
        seen.extend([event.event_kind async for event in stream])

    script = Script(
        [call("a", "pay", amount=1)], ["ok"], event_stream_handler=handle, events=events
    )
    add_pay(script.agent)
    chat.start(script.agent)
    chat.finish()

    assert seen.count("function_tool_call") == 1
    assert seen.count("part_start") == 2
    assert [it["type"] for it in chat.events()] == (["tool", "result", "text"] if events else [])


def test_external_events_and_sleeps_are_in_the_journal(chat):
    script = Script([call("a", "wait")], ["ok"])
    tokens = []

    async def ask(token):
        tokens.append(token)

    @script.agent.tool_plain(durable=False)
    async def wait() -> object:
        await QuorateDurability.from_agent(script.agent).durable_sleep(0.01)
        return await wait_for_external_event(name="reply", ask=ask)

    chat.start(script.agent)
    until(lambda: chat.is_waiting() and tokens)
    chat.client.signal(*tokens[0].split("/", 1), {"answer": 42})
    chat.finish()

    assert len(tokens) == 1
    assert script.last_results() == {"a": {"answer": 42}}
    assert "sleep" in [entry.kind for entry in chat.client.journal(chat.turn)]


def test_misuse_is_refused_before_any_request(chat):
    script = Script()

    async def run(job, message):
        job.state.set("other", [1])
        for agent, options in [
            (Agent(script.model), {}),
            (script.agent, {"history": "other"}),
            (script.agent, {"history": "history", "message_history": []}),
            (script.agent, {"toolsets": [FunctionToolset([lambda: 1])]}),
        ]:
            with pytest.raises(PermanentError):
                await run_agent(job, agent, message, **options)

    chat.start_with(run)
    chat.finish()
    assert not script.requests
    with pytest.raises(UserError):
        QuorateDurability(tool_step={"attempts": 1})


def test_the_agent_also_runs_without_a_job():
    script = Script([call("a", "pay", amount=1)], ["ok"])
    paid = add_pay(script.agent)

    assert asyncio.run(script.agent.run("hi")).output == "ok"
    assert paid == [1]


def test_the_guide(cluster):
    blocks = re.findall(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    client = "".join(block for block in blocks if "client." in block)
    handlers = "".join(block for block in blocks if "client." not in block)
    worker = handlers.replace("worker.run()", "") + "worker.run()"

    env = os.environ | {"QUORATE_URL": cluster.url, "QUORATE_TOKEN": cluster.token}
    with subprocess.Popen([sys.executable, "-c", worker], env=env) as process:
        try:
            command = [sys.executable, "-c", client]
            output = subprocess.check_output(command, env=env, timeout=WAIT, text=True)
        finally:
            process.kill()
    assert output.replace("\n", "") == "".join(re.findall("# prints (.*)", client))


class TestSurface(unittest.TestCase):
    def test_released_names_and_signatures_remain(self):
        check(self, "python-pydantic-ai.txt", [quorate.pydantic_ai])


def test_state_holds_messages_in_the_form_of_the_library(cluster, chat):
    result = Agent("test").run_sync(["hi", BinaryContent(b"\xff", media_type="audio/wav")])

    async def run(job, _):
        job.state.set("history", result.all_messages())
        job.state.set("usage", result.usage)
        return await job.state.get("history", returns=list[ModelMessage])

    chat.start_with(run)
    assert chat.finish()[-1] == result.all_messages()[-1]
    assert chat.session.state("history") == result.all_messages()
    assert chat.session.state("usage").requests == 1

    # Other readers get the stored JSON.
    url = f"{cluster.url}/v1/sessions/{chat.session.capability}/one/state?key=history"
    with urlopen(Request(url, headers={"authorization": f"Bearer {cluster.token}"})) as response:
        stored = json.load(response)["values"]["history"]["text"]
    assert json.loads(stored) == json.loads(result.all_messages_json())
