"""Deploys changed agents, and today's client, while turns wait for approvals."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from pydantic_ai import ApprovalRequired
from pydantic_ai.capabilities import Hooks
from scripts import Script, call

ROOT = Path(__file__).resolve().parents[2]
RELEASE = "b12c7535"
# The ways in which a call comes to need an approval.
FORMS = ["declared", "hook", "body", "declared-inline", "body-inline"]


class Shop:
    """Each deploy has a new agent. Its tools `refund` and `credit` share the list of payments."""

    def __init__(self, turns, form, **options):
        self._turns = turns
        self._form = form
        self._options = options
        self.paid = []

    def deploy(self, *responses, guarded):
        async def check(ctx, *, call, tool_def, args):
            if self._form == "hook" and call.tool_name in guarded and not ctx.tool_call_approved:
                raise ApprovalRequired
            return args

        script = Script(*responses, capabilities=[Hooks(before_tool_execute=check)])
        for name in ("refund", "credit"):
            self._add_tool(script.agent, name, is_guarded=name in guarded)
        self._turns.deploy(script.agent, **self._options)
        return script

    def _add_tool(self, agent, name, *, is_guarded):
        is_inline = self._form.endswith("inline")

        async def pay(ctx, amount: int) -> str:
            if self._form.startswith("body") and not ctx.tool_call_approved:
                if is_inline:
                    await ctx.deps.step(f"check-{ctx.tool_call_id}", int)
                if is_guarded:
                    raise ApprovalRequired

            if is_inline:
                await ctx.deps.step(f"pay-{ctx.tool_call_id}", self.paid.append, name)
            else:
                self.paid.append(name)
            return "paid"

        is_declared = is_guarded and self._form.startswith("declared")
        agent.tool(name=name, requires_approval=is_declared, durable=not is_inline)(pay)


BOTH = [call("a", "refund", amount=50), call("b", "credit", amount=50)]


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("kept", ["refund", "credit"])
@pytest.mark.parametrize("on_failure", [None, "fail"])
def test_both_questions_count_after_one_approval_is_removed(turns, form, kept, on_failure):
    shop = Shop(turns, form, on_failure=on_failure)
    shop.deploy(BOTH, guarded={"refund", "credit"})
    turns.send()
    signals = turns.approvals(2)

    script = shop.deploy(["ok"], guarded={kept})
    turns.session.signal(signals["a"], kept == "refund")
    turns.session.signal(signals["b"], kept == "credit")

    assert turns.result() == "ok"
    assert shop.paid == [kept]
    assert sorted(script.last_results().values()) == ["The tool call was denied.", "paid"]
    types = sorted(event["type"] for event in turns.events())
    assert types == sorted(["tool", "approval", "decision", "result"] * 2 + ["text"])


@pytest.mark.parametrize("form", FORMS)
def test_an_approved_call_pays_once_through_a_deploy_and_its_rollback(turns, form):
    shop = Shop(turns, form)
    shop.deploy([call("a", "refund", amount=50)], guarded={"refund", "credit"})
    turns.send()
    signal = turns.approvals(1)["a"]

    shop.deploy([call("b", "credit", amount=1)], guarded={"credit"})
    turns.session.signal(signal, True)
    signal = turns.approvals(2)["b"]

    shop.deploy([call("c", "credit", amount=2)], guarded={"refund", "credit"})
    turns.session.signal(signal, True)
    signal = turns.approvals(3)["c"]

    shop.deploy(["ok"], guarded=set())
    turns.session.signal(signal, False)
    assert turns.result() == "ok"
    assert shop.paid == ["refund", "credit"]


def test_an_equal_call_does_not_take_the_approval_of_a_later_response(turns):
    same = [call("a", "pay", amount=1)]
    script = Script(same, same, same, ["ok"])
    paid = []

    @script.agent.tool(durable=False)
    async def pay(ctx, amount: int) -> None:
        if ctx.run_step > 1 and not ctx.tool_call_approved:
            raise ApprovalRequired
        await ctx.deps.step(f"pay-{ctx.run_step}", paid.append, ctx.run_step)

    turns.deploy(script.agent)
    turns.send()
    turns.session.signal(turns.approvals(1)["a"], False)
    turns.session.signal(turns.approvals(2)["a"], True)

    assert turns.result() == "ok"
    assert paid == [1, 3]


@pytest.fixture(scope="module")
def released_client(tmp_path_factory):
    folder = tmp_path_factory.mktemp("release")
    archive = ["git", "archive", f"{RELEASE}:host/clients/python/src"]
    files = subprocess.check_output(archive, cwd=ROOT)
    subprocess.run(["tar", "-x"], input=files, cwd=folder, check=True)
    return folder


@pytest.mark.parametrize("today", ["unchanged", "without-approvals"])
def test_a_turn_that_the_release_suspended_repeats_nothing(
    cluster, turns, released_client, tmp_path, today
):
    log = tmp_path / "log"
    env = os.environ | {"QUORATE_URL": cluster.url, "QUORATE_TOKEN": cluster.token}
    command = [
        sys.executable,
        Path(__file__).with_name("upgraded_worker.py"),
        turns.capability,
        log,
    ]

    turns.send()
    with subprocess.Popen(
        [*command, "unchanged"], env=env | {"PYTHONPATH": released_client}
    ) as old:
        try:
            turns.session.signal(turns.approvals(1)["x"], True)
            signals = turns.approvals(3)
        finally:
            old.terminate()
    assert all("run" not in event for event in turns.events())

    with subprocess.Popen([*command, today], env=env) as new:
        try:
            turns.session.signal(signals["c"], False)
            turns.session.signal(signals["d"], True)
            assert turns.result() == "done"
        finally:
            new.terminate()

    effects = ["support 1", "look_up", "expert 1", "pay 1", "expert 2", "support 2"]
    assert log.read_text().splitlines() == [*effects, "pay 3", "support 3"]
    events = [f"{it['type']} {it.get('call', it.get('text', ''))}".strip() for it in turns.events()]
    assert events == [
        *["tool a", "tool b", "result a"],
        *["tool x", "approval x", "decision", "result x", "text yes", "result b"],
        *["tool c", "tool d", "approval c", "approval d", "decision", "decision"],
        *["result c", "result d", "text done"],
    ]
