"""Tests the parts of the OpenAI Agents SDK that the Vercel AI SDK lacks."""

import json
import subprocess
import sys
from dataclasses import dataclass

import pytest
from agents import (
    Agent,
    GuardrailFunctionOutput,
    InputGuardrailTripwireTriggered,
    LocalShellTool,
    Model,
    ModelProvider,
    ModelResponse,
    RunConfig,
    Runner,
    SQLiteSession,
    Usage,
    function_tool,
    handoff,
    input_guardrail,
    set_tracing_disabled,
)
from agents.mcp import MCPServer
from mcp.types import CallToolResult, TextContent, Tool
from openai.types.responses import Response, ResponseCompletedEvent, ResponseTextDeltaEvent

from quorate import Cancelled, PermanentError
from quorate.openai_agents import run_agent

set_tracing_disabled(True)

USAGE = {
    "input_tokens": 3,
    "output_tokens": 2,
    "total_tokens": 5,
    "input_tokens_details": {"cached_tokens": 0, "cache_write_tokens": 0},
    "output_tokens_details": {"reasoning_tokens": 0},
}


class Script(Model):
    """Gives each response once, so that a repeated request fails the test."""

    def __init__(self, *responses):
        self.requests = []
        self._responses = responses

    def _respond(self, input):
        self.requests.append(input)
        item = self._responses[len(self.requests) - 1]
        if isinstance(item, str):
            content = [{"type": "output_text", "text": item, "annotations": []}]
            item = {"type": "message", "id": "m", "role": "assistant", "content": content}
        return Response.construct(id="r", output=[item | {"status": "completed"}], usage=USAGE)

    async def get_response(self, system_instructions, input, **options):
        return ModelResponse(self._respond(input).output, Usage(requests=1, total_tokens=5), "r")

    async def stream_response(self, system_instructions, input, **options):
        response = self._respond(input)
        yield ResponseTextDeltaEvent.construct(
            type="response.output_text.delta", delta=response.output_text
        )
        yield ResponseCompletedEvent.construct(type="response.completed", response=response)

    def last_output(self):
        return self.requests[-1][-1]["output"]


def call(id, tool, **args):
    return {"type": "function_call", "call_id": id, "name": tool, "arguments": json.dumps(args)}


def pay_tool(**options):
    paid = []

    @function_tool(**options)
    def pay(amount: int) -> str:
        paid.append(amount)
        if amount < 0:
            raise ValueError("the amount is negative")
        return "paid"

    return pay, paid


def deploy(turns, agent, **options):
    """Each turn ends with a replay, after a sleep."""

    async def run(job, message):
        result = await run_agent(job, agent, message, history="history", **options)
        await job.sleep("replay", 0.05)
        return f"{result.final_output} ({result.context_wrapper.usage.total_tokens} tokens)"

    turns.deploy_handler(run)
    turns.send()


def approve(turns, call):
    turns.session.signal(turns.approvals(1)[call], True, turn=turns.turn)


def test_importing_the_package_does_not_load_the_sdk():
    code = "import quorate, sys; assert not {'agents', 'openai'} & sys.modules.keys()"
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.parametrize("wrap", [handoff, lambda agent: agent], ids=["handoff", "agent"])
def test_an_agent_after_a_handoff_is_recorded(turns, wrap):
    pay, paid = pay_tool(needs_approval=True)
    cashier = Agent("cashier", model=Script(call("b", "pay", amount=5), "done"), tools=[pay])
    triage = Agent(
        "triage", model=Script(call("a", "transfer_to_cashier")), handoffs=[wrap(cashier)]
    )
    cashier.handoffs.append(triage)

    deploy(turns, triage)
    approve(turns, "b")
    assert turns.result() == "done (15 tokens)"
    assert paid == [5]

    [turn] = turns.session.state("history")
    assert [item.get("call_id") for item in turn] == [None, "a", "a", "b", "b", None]


@pytest.mark.parametrize("on_stream", [None, lambda event: None], ids=["plain", "streamed"])
def test_a_sub_agent_makes_its_own_steps_and_asks_for_approval(turns, on_stream):
    pay, paid = pay_tool(needs_approval=True)
    cashier = Agent("cashier", model=Script(call("b", "pay", amount=5), "settled"), tools=[pay])
    model = Script(call("a", "ask", input="Pay."), "done")
    tool = cashier.as_tool("ask", "Pays.", on_stream=on_stream)

    deploy(turns, Agent("triage", model=model, tools=[tool]))
    approve(turns, "b")
    assert turns.result() == "done (20 tokens)"
    assert paid == [5]
    assert model.last_output() == "settled"
    assert len(turns.events("result")) == 1
    assert [event["text"] for event in turns.events("text")] == ["done"]


def test_a_sub_agent_does_not_swallow_a_stop(turns):
    pay, paid = pay_tool(needs_approval=True)
    cashier = Agent("cashier", model=Script(call("b", "pay", amount=5)), tools=[pay])
    model = Script(call("a", "ask", input="Pay."))

    deploy(turns, Agent("triage", model=model, tools=[cashier.as_tool("ask", "Pays.")]))
    turns.approvals(1)
    turns.stop()
    assert turns.wait() == "cancelled"
    assert (paid, len(model.requests), len(cashier.model.requests)) == ([], 1, 1)


def guardrail_of(classifier, **options):
    @input_guardrail(**options)
    async def check(context, agent, input):
        verdict = await Runner.run(classifier, input)
        return GuardrailFunctionOutput(None, tripwire_triggered=verdict.final_output == "bad")

    return check


def test_the_agent_of_a_guardrail_is_recorded(turns):
    classifier = Agent("classifier", model=Script("good"))
    deploy(
        turns, Agent("support", model=Script("done"), input_guardrails=[guardrail_of(classifier)])
    )

    assert turns.result() == "done (5 tokens)"
    assert len(classifier.model.requests) == 1
    assert [event["text"] for event in turns.events("text")] == ["done"]


@pytest.mark.parametrize("is_parallel", [True, False])
def test_a_tripwire_reaches_the_handler_and_leaves_no_history(turns, is_parallel):
    check = guardrail_of(Agent("classifier", model=Script("bad")), run_in_parallel=is_parallel)
    agent = Agent("support", model=Script("done"), input_guardrails=[check])

    async def run(job, message):
        with pytest.raises(InputGuardrailTripwireTriggered):
            await run_agent(job, agent, message, history="history")
        await job.sleep("replay", 0.05)
        return "refused"

    turns.deploy_handler(run)
    turns.send()
    assert turns.result() == "refused"
    assert turns.session.state("history", []) == []


def test_a_model_that_is_named_is_recorded(turns):
    model = Script("done")

    class Provider(ModelProvider):
        def get_model(self, model_name):
            return model

    agent = Agent("support", model="mock")
    deploy(turns, agent, run_config=RunConfig(model_provider=Provider()), events=False)
    assert turns.result() == "done (5 tokens)"
    assert turns.events() == []


class Till(MCPServer):
    name = "till"

    def __init__(self):
        super().__init__()
        self.calls = []

    async def list_tools(self, *args):
        return [Tool(name="pay", inputSchema={"type": "object"})]

    async def call_tool(self, tool_name, arguments, meta=None):
        self.calls.append(arguments)
        if len(self.calls) == 1:
            raise ConnectionError("the till is down")
        return CallToolResult(content=[TextContent(type="text", text="paid")])

    connect = cleanup = list_prompts = get_prompt = None


def test_the_tools_of_an_mcp_server_are_steps(turns):
    till = Till()
    model = Script(call("a", "pay", amount=5), "done")

    deploy(turns, Agent("support", model=model, mcp_servers=[till]))
    assert turns.result() == "done (10 tokens)"
    assert till.calls == [{"amount": 5}] * 2
    assert "paid" in str(model.last_output())


def test_the_model_is_told_of_bad_arguments_and_of_errors_that_the_tool_reports(turns):
    pay, paid = pay_tool(failure_error_function=lambda context, error: f"sorry: {error}")
    strict, _ = pay_tool(name_override="strict")
    model = Script(call("a", "pay", amount=-1), call("b", "strict", amount="many"), "done")

    deploy(turns, Agent("support", model=model, tools=[pay, strict]))
    assert turns.result() == "done (15 tokens)"
    assert paid == [-1]
    assert model.requests[1][-1]["output"] == "sorry: the amount is negative"
    assert "error" in model.last_output()


def test_arguments_that_validation_changes_need_an_approval(turns):
    async def is_large(context, arguments, call):
        return arguments["amount"] == 1000

    pay, paid = pay_tool(needs_approval=is_large)
    model = Script(call("a", "pay", amount=5), call("b", "pay", amount="1000"), "done")

    deploy(turns, Agent("support", model=model, tools=[pay]))
    approve(turns, "b")
    assert turns.result() == "done (15 tokens)"
    assert paid == [5, 1000]


@dataclass
class Receipt:
    amount: int


class Connection:
    def __str__(self):
        return "a connection"


@pytest.mark.parametrize("output", [Receipt(5), Connection(), {17: (1, 2)}, ["a", 1.5]], ids=str)
def test_the_model_gets_the_text_of_any_output(turns, output):
    tool = function_tool(lambda: output, name_override="read")
    model = Script(call("a", "read"), "done")

    deploy(turns, Agent("support", model=model, tools=[tool]))
    assert turns.result() == "done (10 tokens)"
    assert model.last_output() == str(output)


def test_an_agent_can_run_in_a_compensation(turns):
    pay, _ = pay_tool(needs_approval=True)
    support = Agent("support", model=Script(call("a", "pay", amount=5)), tools=[pay])
    apologist = Agent("apologist", model=Script("sorry"))

    async def run(job, message):
        try:
            return await run_agent(job, support, message)
        except Cancelled:
            return (await run_agent(job, apologist, message)).final_output

    turns.deploy_handler(run)
    turns.send()
    turns.approvals(1)
    turns.stop()
    assert turns.result() == "sorry"


@pytest.mark.parametrize(
    ("settings", "options", "reason"),
    [
        ({"tools": [LocalShellTool(print)]}, {}, "LocalShellTool"),
        ({"model_settings": {"timeout": 5}}, {}, "model_step"),
        ({}, {"session": SQLiteSession("one")}, "`history`"),
    ],
)
def test_what_a_replay_would_repeat_is_refused(turns, settings, options, reason):
    agent = Agent("support", model=Script(), **settings)

    async def run(job, message):
        with pytest.raises(PermanentError) as refusal:
            await run_agent(job, agent, message, **options)
        return str(refusal.value)

    turns.deploy_handler(run)
    turns.send()
    assert reason in turns.result()
    assert agent.model.requests == []
