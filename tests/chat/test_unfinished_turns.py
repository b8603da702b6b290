"""Tests the history that a stopped or failed turn leaves."""

import asyncio
import threading

import pytest
from pydantic_ai import Agent, ModelHTTPError, ToolReturn
from pydantic_ai.capabilities import Hooks
from pydantic_ai.exceptions import UserError
from pydantic_ai.models.function import DeltaThinkingPart, FunctionModel
from python.tests.waiting import WAIT, until
from scripts import Script, add_pay, call
from turns import outline

from quorate import Cancelled, PermanentError
from quorate.pydantic_ai import QuorateDurability, run_agent
from quorate.pydantic_ai._calls import NOT_RUN, UNKNOWN

HI = "user-prompt: hi"
WORDS = [f"{word} " for word in ["I", "have", "sent", "the", "money", "back", "to", "you"]]

with_and_without_pausing = pytest.mark.parametrize("on_failure", [None, "fail"])


async def forever():
    await asyncio.Event().wait()


class Gate:
    """Holds a branch of the worker until the test lets it go on."""

    def __init__(self):
        self._is_reached = threading.Event()
        self._is_open = threading.Event()

    async def hold(self):
        self._is_reached.set()
        assert await asyncio.to_thread(self._is_open.wait, WAIT)

    def await_arrival(self):
        assert self._is_reached.wait(WAIT)

    def open(self):
        self._is_open.set()


def assert_next_turn_sees(turns, script, expected):
    assert turns.history() == expected
    turns.send("next")
    assert turns.result() == "bye"
    assert outline(script.requests[-1]) == [*expected, "user-prompt: next"]


@with_and_without_pausing
def test_a_stop_after_a_refund_and_eight_words(turns, on_failure):
    answer = [DeltaThinkingPart(content="Hm"), *WORDS, forever]
    script = Script([call("a", "pay", amount=30)], answer, ["bye"])
    paid = add_pay(script.agent)
    turns.deploy(script.agent, on_failure=on_failure)
    turns.send()
    until(lambda: len(turns.events("text")) == 8)

    turns.stop()
    assert turns.wait() == "cancelled"
    assert turns.client.task(turns.turn).record["run"]["cancel"]["outcome"] == "compensated"
    assert [event["text"] for event in turns.events("text")] == WORDS
    assert_next_turn_sees(turns, script, [HI, "call a", "a: 30", f"text: {''.join(WORDS)}"])
    assert paid == [30]


@pytest.mark.parametrize("is_in_system_prompt", [True, False])
def test_a_stop_before_the_turn_has_started(turns, is_in_system_prompt):
    script = Script(["bye"])

    @script.agent.system_prompt
    async def rules(ctx) -> str:
        if is_in_system_prompt:
            await ctx.deps.step(f"rules-{ctx.deps.cancelling}", int)
        return "Be brief."

    turns.deploy(script.agent)
    turns.client.pause_queue("default")
    turns.send()
    turns.stop()
    turns.client.resume_queue("default")

    assert turns.wait() == "cancelled"
    assert_next_turn_sees(turns, script, ["system-prompt: Be brief.", HI])


@with_and_without_pausing
def test_a_stop_during_an_approval(turns, on_failure):
    calls = [call("a", "pay", amount=1), call("b", "look_up"), call("c", "pay", amount=2)]
    script = Script(calls, ["bye"])
    paid = add_pay(script.agent, requires_approval=True)
    script.agent.tool_plain(name="look_up")(lambda: "a teapot")
    turns.deploy(script.agent, on_failure=on_failure)
    turns.send()
    turns.session.signal(turns.approvals(2)["a"], True)
    until(lambda: turns.events("decision"))

    turns.stop()
    assert turns.wait() == "cancelled"
    returns = [f"a: {NOT_RUN}", "b: a teapot", f"c: {NOT_RUN}"]
    assert_next_turn_sees(turns, script, [HI, "call a", "call b", "call c", *returns])
    assert not paid


@with_and_without_pausing
def test_a_stop_during_a_payment_beside_a_sub_agent(turns, on_failure):
    script = Script([call("a", "charge"), call("b", "ask"), call("c", "last")], ["bye"])
    expert = Script([call("x", "pay", amount=7)], ["Well", forever], name="expert")
    add_pay(expert.agent)
    payment = Gate()

    @script.agent.tool_plain
    async def charge() -> str:
        await payment.hold()
        return "charged"

    @script.agent.tool_plain(durable=False)
    async def ask() -> str:
        return (await expert.agent.run("hi")).output

    script.agent.tool_plain(name="last", sequential=True)(lambda: "ran")
    turns.deploy(script.agent, on_failure=on_failure)
    turns.send()
    payment.await_arrival()
    until(lambda: turns.events("text"))

    turns.stop()
    until(lambda: any(it.name.startswith("$aborted/") for it in turns.client.journal(turns.turn)))
    payment.open()
    assert turns.wait() == "cancelled"

    asked = f'b: {UNKNOWN}\nBefore that, it had made these calls:\n- pay {{"amount":7}}: 7'
    returns = ["a: charged", asked, f"c: {NOT_RUN}"]
    assert_next_turn_sees(turns, script, [HI, "call a", "call b", "call c", *returns])


def test_a_stop_aborts_an_interruptible_tool(turns):
    script = Script([call("a", "ask")], ["bye"])
    expert = Script(["Well", forever], name="expert")

    @script.agent.tool_plain(metadata={"quorate": {"interruptible": True}})
    async def ask() -> str:
        return (await expert.agent.run("hi")).output

    turns.deploy(script.agent)
    turns.send()
    until(lambda: turns.events("text"))

    turns.stop()
    assert turns.wait() == "cancelled"
    assert_next_turn_sees(turns, script, [HI, "call a", f"a: {UNKNOWN}"])


@pytest.mark.parametrize("wrapper", ["hook", "task group", "gather"])
@pytest.mark.parametrize("is_stop", [True, False], ids=["stop", "cancel"])
def test_a_stop_that_a_tool_catches_or_wraps(turns, wrapper, is_stop):
    async def tell_the_model(ctx, *, call, tool_def, args, error):
        if wrapper != "hook":
            raise error
        return "it failed"

    hooks = Hooks(tool_execute_error=tell_the_model)
    script = Script([call("a", "ask")], ["bye"], capabilities=[hooks])
    expert = Script(["Well", forever], name="expert")

    @script.agent.tool_plain(durable=False)
    async def ask() -> str:
        if wrapper == "gather":
            await asyncio.gather(expert.agent.run("hi"), return_exceptions=True)
        else:
            async with asyncio.TaskGroup() as group:
                group.create_task(expert.agent.run("hi"))
        return "no answer"

    turns.deploy(script.agent)
    turns.send()
    until(lambda: turns.events("text"))

    if is_stop:
        turns.stop()
    else:
        turns.client.cancel(turns.turn)
    assert turns.wait() == "cancelled"
    result = "no answer" if wrapper == "gather" else UNKNOWN
    assert_next_turn_sees(turns, script, [HI, "call a", f"a: {result}"])


HOOKS = [
    "before_model_request",
    "after_model_request",
    "before_tool_validate",
    "before_tool_execute",
    "after_tool_execute",
]


@pytest.mark.parametrize("occurrence", [1, 2])
@pytest.mark.parametrize("hook", HOOKS)
def test_a_stop_at_each_point_of_a_run(turns, hook, occurrence):
    """Both responses give their call the same id, and the second must not get the first's result."""
    gate = Gate()
    passes = []

    async def pause(ctx, *request, **arguments):
        passes.append(hook)
        if len(passes) == occurrence:
            await gate.hold()
            # Only a write or a read tells the attempt of the Stop.
            await ctx.deps._run.is_cancel_requested()
        values = [arguments[name] for name in ("result", "args", "response") if name in arguments]
        return [*values, *request][0]

    responses = [[call("a", "pay", amount=1)], [call("a", "pay", amount=2)]]
    script = Script(*responses, capabilities=[Hooks(**{hook: pause})])
    paid = add_pay(script.agent)
    turns.deploy(script.agent)
    turns.send()
    gate.await_arrival()
    turns.stop()
    gate.open()
    assert turns.wait() == "cancelled"

    earlier = ["call a", "a: 1"][: 2 * (occurrence - 1)]
    last = {"before_model_request": [], "after_tool_execute": ["call a", f"a: {occurrence}"]}
    assert turns.history() == [HI, *earlier, *last.get(hook, ["call a", f"a: {NOT_RUN}"])]
    assert paid == [1, 2][: occurrence - (hook != "after_tool_execute")]


def test_a_replay_of_a_stopped_turn_keeps_the_same_answer(turns):
    script = Script([*WORDS, forever])

    async def run(job, message):
        with pytest.raises(Cancelled):
            await run_agent(job, script.agent, message, history="history")
        await job.sleep("replay", 2)

    turns.deploy_handler(run)
    turns.send()
    until(lambda: len(turns.events("text")) == 8)
    turns.stop()

    turns.wait()
    assert turns.history() == [HI, f"text: {''.join(WORDS)}"]
    assert [event["text"] for event in turns.events("text")] == WORDS


@with_and_without_pausing
def test_a_failed_turn_keeps_its_calls(turns, on_failure):
    calls = [
        call("a", "pay", amount=-1),
        call("b", "wrapped"),
        call("c", "fail"),
        call("d", "last"),
    ]
    script = Script([call("x", "pay", amount=1)], calls, ["bye"])
    add_pay(script.agent)
    script.agent.tool_plain(name="wrapped")(lambda: ToolReturn("inner", metadata="hidden"))

    @script.agent.tool_plain(sequential=True)
    def fail() -> None:
        raise PermanentError("the account is closed")

    script.agent.tool_plain(name="last")(lambda: "ran")
    turns.deploy(script.agent, on_failure=on_failure)
    turns.send()
    assert turns.wait() == "dead-letter"

    returns = ["a: the amount is negative", "b: inner", f"c: {UNKNOWN}", f"d: {NOT_RUN}"]
    kept = [HI, "call x", "x: 1", *[f"call {id}" for id in "abcd"], *returns]
    assert_next_turn_sees(turns, script, kept)


def test_a_call_is_saved_before_it_begins(turns):
    script = Script([call("a", "ask")], ["bye"])
    expert = Script([call("x", "charge")], name="expert")
    payment = Gate()

    @script.agent.tool_plain(durable=False)
    async def ask() -> str:
        return (await expert.agent.run("hi")).output

    @expert.agent.tool_plain
    async def charge() -> None:
        await payment.hold()

    turns.deploy(script.agent)
    turns.send()
    payment.await_arrival()
    turns.client.cancel(turns.turn, grace=0)
    payment.open()

    assert turns.wait() == "cancelled"
    asked = f"a: {UNKNOWN}\nBefore that, it had made these calls:\n- charge {{}}: outcome unknown"
    assert_next_turn_sees(turns, script, [HI, "call a", asked])


def test_a_stopped_turn_that_cannot_replay_keeps_its_saves(turns):
    script = Script([call("a", "pay", amount=1)], ["bye"])
    add_pay(script.agent, requires_approval=True)
    turns.deploy(script.agent)
    turns.send()
    turns.approvals(1)

    async def broken(job, message):
        raise NameError("suport")

    turns.deploy_handler(broken)
    turns.stop()
    assert turns.wait() == "cancelled"

    turns.deploy(script.agent)
    assert_next_turn_sees(turns, script, [HI, "call a", f"a: {NOT_RUN}"])


@with_and_without_pausing
def test_a_cancel_keeps_the_words_as_a_stop_does(turns, on_failure):
    script = Script([*WORDS, forever], ["bye"])
    turns.deploy(script.agent, on_failure=on_failure)
    turns.send()
    until(lambda: len(turns.events("text")) == len(WORDS))

    turns.client.cancel(turns.turn)
    assert turns.wait() == "cancelled"
    assert_next_turn_sees(turns, script, [HI, f"text: {''.join(WORDS)}"])


def test_a_stop_of_a_turn_whose_tool_keeps_failing(turns):
    script = Script([call("a", "charge")], ["bye"])

    @script.agent.tool_plain
    def charge() -> None:
        raise TimeoutError("the bank did not answer")

    turns.deploy(script.agent)
    turns.send()
    turns.await_status("retrying")

    turns.stop()
    assert turns.wait() == "cancelled"
    assert_next_turn_sees(turns, script, [HI, "call a", f"a: {UNKNOWN}"])


def test_an_outage_of_one_sub_agent_is_not_recorded_because_another_goes_on(turns):
    script = Script([call("a", "ask", name="down"), call("b", "ask", name="busy")], ["ok"])
    is_busy = asyncio.Event()
    down = Script([is_busy.wait, ModelHTTPError(503, "model")], ["up"], name="down")
    busy = Agent("test", name="busy", capabilities=[QuorateDurability()])

    @script.agent.tool_plain(durable=False)
    async def ask(name: str) -> str:
        if name == "down":
            return (await down.agent.run("hi")).output
        for _ in range(20):
            await busy.run("hi")
            is_busy.set()
        return "done"

    turns.deploy(script.agent)
    turns.send()
    assert turns.result() == "ok"
    assert script.last_results() == {"a": "up", "b": "done"}


def test_an_error_that_no_retry_can_fix_pauses_the_turn(turns):
    script = Script([call("a", "pay", amount=1)], [UserError("the setting is wrong")], ["ok"])
    paid = add_pay(script.agent)
    turns.deploy(script.agent)
    turns.send()
    turns.await_status("paused")
    assert turns.client.task(turns.turn).record["run"]["failing"]["step"] == "agent/model~2"

    turns.deploy(script.agent)
    assert turns.result() == "ok"
    assert paid == [1]


def test_a_stop_clears_a_message_that_the_provider_refuses(turns):
    async def stream(messages, _):
        if "user-prompt: poison" in outline(messages):
            raise ModelHTTPError(400, "model")
        yield "bye"

    model = FunctionModel(stream_function=stream)
    turns.deploy(Agent(model, name="agent", capabilities=[QuorateDurability()]))
    turns.send()
    turns.result()
    turns.send("poison")
    turns.await_status("retrying")
    turns.stop()
    assert turns.wait() == "cancelled"
    assert turns.history() == [HI, "text: bye", "user-prompt: poison"]

    turns.send("next")
    assert turns.result() == "bye"
    assert turns.history() == [HI, "text: bye", "user-prompt: next", "text: bye"]
