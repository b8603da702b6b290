"""Tests that a turn writes only its own messages, unless it has changed the earlier ones."""

import asyncio
import json
from typing import Any

import pytest
from pydantic_ai import RunContext
from python.tests.waiting import until
from scripts import Script, add_pay, call
from turns import Turns

from quorate import Job
from quorate._workflow.run import Run
from quorate.pydantic_ai import run_agent

Writes = list[tuple[str, int]]

FIRST = ["user-prompt: one", "text: 1"]
SECOND = ["user-prompt: two", "text: 2"]


@pytest.fixture
def writes(monkeypatch: pytest.MonkeyPatch) -> Writes:
    """The kind of each save and completion of the history, and its number of messages."""
    writes: Writes = []
    change_state = Run.change_state

    def record(run: Run, changes: list[tuple[str, str, Any]]) -> None:
        for command, key, data in changes:
            if key == "history" and data is not None:
                writes.append(("set" if command == "set" else "append", len(json.loads(data))))
        change_state(run, changes)

    monkeypatch.setattr(Run, "change_state", record)
    return writes


def converse(turns: Turns, *messages: str) -> None:
    for message in messages:
        turns.send(message)
        turns.result()


def test_saves_and_a_replay_store_each_message_once(turns: Turns, writes: Writes) -> None:
    script = Script(["1"], [call("a", "pay", amount=30)], ["2"], ["3"])
    add_pay(script.agent, requires_approval=True)
    turns.deploy(script.agent)
    converse(turns, "one")

    turns.send("two")
    turns.session.signal(turns.approvals(1)["a"], True)
    assert turns.result() == "2"
    converse(turns, "three")

    second = ["user-prompt: two", "call a", "a: 30", "text: 2"]
    assert turns.history() == [*FIRST, *second, "user-prompt: three", "text: 3"]
    assert set(writes) == {("append", 2), ("append", 3), ("append", 4)}


def test_history_in_an_older_form_is_appended_to(turns: Turns, writes: Writes) -> None:
    # Today's form has further fields, such as timestamps.
    older = [
        {"parts": [{"content": "one", "part_kind": "user-prompt"}], "kind": "request"},
        {"parts": [{"content": "1", "part_kind": "text"}], "kind": "response"},
    ]

    async def write(job: Job, message: str) -> None:
        job.state.set("history", older)

    turns.deploy_handler(write)
    converse(turns, "")
    turns.deploy(Script(["2"]).agent)
    converse(turns, "two")

    assert turns.history() == FIRST + SECOND
    assert turns.session.state("history")[:2] == older
    assert writes == [("set", 2), ("append", 2)]


def test_two_runs_in_one_turn_append_both(turns: Turns, writes: Writes) -> None:
    script = Script(["1"], ["2"], ["1"], ["2"])

    async def twice(job: Job, message: str) -> None:
        for prompt in ("one", "two"):
            await run_agent(job, script.agent, prompt, history="history")

    turns.deploy_handler(twice)
    converse(turns, "", "")

    assert turns.history() == (FIRST + SECOND) * 2
    assert writes == [("append", 4)] * 2


def test_history_that_the_handler_trims_is_replaced(turns: Turns, writes: Writes) -> None:
    script = Script(["0"], ["1"], ["2"])

    async def trim(job: Job, message: str) -> None:
        if message == "two":
            job.state.set("history", await job.state.get("history", last=2))
        await run_agent(job, script.agent, message, history="history")

    turns.deploy_handler(trim)
    converse(turns, "zero", "one", "two")

    assert turns.history() == FIRST + SECOND
    assert writes == [("append", 2), ("append", 2), ("set", 4)]


def test_message_that_a_run_changes_is_stored_again(turns: Turns, writes: Writes) -> None:
    script = Script(["1"], ["2"])

    @script.agent.system_prompt(dynamic=True)
    def topic(ctx: RunContext[Job]) -> str:
        return ctx.deps.text

    turns.deploy(script.agent)
    converse(turns, "one", "two")

    assert turns.history() == ["system-prompt: two", *FIRST, *SECOND]
    assert writes == [("append", 2), ("set", 4)]


def test_turns_after_a_stop_append(turns: Turns, writes: Writes) -> None:
    script = Script(["1"], ["Well", asyncio.Event().wait], ["2"])
    turns.deploy(script.agent)
    converse(turns, "one")

    turns.send("wait")
    until(lambda: len(turns.events("text")) == 2)
    turns.stop()
    assert turns.wait() == "cancelled"
    converse(turns, "two")

    assert turns.history() == [*FIRST, "user-prompt: wait", "text: Well", *SECOND]
    assert writes == [("append", 2)] * 3


def test_no_items_take_back_the_saved_ones(turns: Turns) -> None:
    async def add(job: Job, message: str) -> None:
        await job.state.get("log")
        job.state.append("log", message)
        await job.state.save()
        if message == "withdrawn":
            job.state._replace_appended("log", [])

    turns.deploy_handler(add)
    converse(turns, "kept", "withdrawn")
    assert turns.session.state("log") == ["kept"]
