"""Runs the programs of docs/guides/ai-sdks.md, and variants of them, with the real SDKs."""

import re
from contextlib import ExitStack

import pytest
from project import BEGINNING, ENDING, FORBIDDEN, PAID, REFUND, STORY, Project
from python.tests.waiting import WAIT, until

NOT_RUN, UNKNOWN = "before this tool was run", "The outcome is unknown"


@pytest.fixture(params=["python", "ts"])
def app(request, tmp_path):
    with ExitStack() as stack:
        yield Project("guides/ai-sdks", request.param, tmp_path, stack)


def edit(app, name, **by_language):
    app.edit(name, *by_language[app.language])


def add_option(app, *, python, ts):
    pattern = 'history(=|: )"turns"'
    edit(app, "worker", python=(pattern, rf"\g<0>, {python}"), ts=(pattern, rf"\g<0>, {ts}"))


def drop_approval(app):
    edit(app, "worker", python=("needs_approval=True", ""), ts=("toolApproval: .*", ""))


def approve_refund(app):
    app.chat.signal(app.ask_for_refund(), True, turn=app.turn)


def end(process):
    process.kill()
    process.wait()


def test_the_clients_approve_and_stop(app):
    app.start("worker")
    for name, text in [("approve", PAID), ("stop", "Once")]:
        assert app.start(name).wait(WAIT) == 0
        assert app.printed(text) == 1


def test_a_worker_killed_during_an_approval_repeats_nothing(app):
    worker = app.start("worker")
    signal = app.ask_for_refund()
    end(worker)
    assert app.printed("refunding") == 0

    app.chat.signal(signal, True, turn=app.turn)
    app.start("worker")
    app.finish()
    assert app.text() == app.client.result(app.turn).text == PAID
    assert app.model.requests == {"call": 1, "report": 1}
    assert (app.printed("looking up"), app.printed("refunding")) == (1, 1)

    [approval] = app.events("approval")
    assert (approval["tool"], approval["args"]) == ("refund", {"order": 17})
    assert app.events("decision") == [{"type": "decision", "signal": signal, "approved": True}]
    assert sorted(event["tool"] for event in app.events("tool")) == ["look_up", "refund"]
    assert len(app.events("result")) == 2


def test_tool_calls_stay_in_the_history(app):
    app.start("worker")
    approve_refund(app)
    app.finish()

    for _ in range(2):
        app.remembered()
        _, question, calls, looked_up, paid, answer, *_ = app.model.messages
        assert question["content"] == REFUND
        assert [call["function"]["name"] for call in calls["tool_calls"]] == ["look_up", "refund"]
        assert (looked_up["content"], paid["content"]) == ("A teapot for $30.", PAID)
        assert answer["content"] == PAID
    assert len(app.chat.state("turns")) == 3


def test_the_model_gets_only_the_last_turns(app):
    add_option(app, python="history_turns=1", ts="historyTurns: 1")
    app.start("worker")
    approve_refund(app)
    app.finish()

    assert PAID in app.remembered()
    assert PAID not in app.remembered()
    assert len(app.chat.state("turns")) == 3


@pytest.mark.parametrize("answer", [False, "yes", "It is too old."])
def test_only_true_approves(app, answer):
    app.start("worker")
    app.chat.signal(app.ask_for_refund(), answer, turn=app.turn)
    app.finish()

    assert app.text() == "The tool call was denied" + (f": {answer}" if answer else ".")
    assert app.printed("refunding") == 0
    assert "denied" in app.remembered()


def test_an_approval_times_out(app):
    add_option(app, python="approval_timeout=0.1", ts="approvalTimeoutMs: 100")
    app.start("worker")
    app.send(REFUND)
    app.finish()

    assert app.text() == "The tool call was not approved in time."
    assert app.printed("refunding") == 0


def test_a_deploy_that_removes_the_approval_pays_nothing(app):
    worker = app.start("worker")
    signal = app.ask_for_refund()
    end(worker)
    app.chat.signal(signal, False, turn=app.turn)

    drop_approval(app)
    app.start("worker")
    until(lambda: app.chat.info().status == "paused")
    assert app.printed("refunding") == 0


def test_a_worker_killed_during_a_reply_leaves_one_reply(app):
    worker = app.start("worker")
    app.send(STORY)
    until(lambda: app.text() == BEGINNING)
    end(worker)

    app.model.gates["reply"].set()
    app.start("worker")
    app.finish()
    assert app.text() == BEGINNING + ENDING
    assert app.model.requests == {"story": 2}


def test_stop_during_a_reply_keeps_its_words(app):
    app.start("worker")
    app.send(STORY)
    until(lambda: app.text() == BEGINNING)
    app.stop()
    app.finish("cancelled")

    history = app.remembered()
    assert history.count(STORY) == history.count(BEGINNING) == 1
    assert app.model.requests == {"story": 1}


def test_stop_during_a_tool_keeps_its_result(app):
    app.trouble_refunds("hold")
    app.start("worker")
    approve_refund(app)
    until(lambda: app.printed("refunding"))
    app.stop()
    (app.folder / "hold").unlink()
    app.finish("cancelled")

    assert app.model.requests == {"call": 1}
    assert app.remembered().count(PAID) == 1
    assert app.printed("refunding") == 1


def test_stop_during_an_interruptible_tool_leaves_it_in_doubt(app):
    add_option(
        app, python='tool_step={"interruptible": True}', ts="toolStep: { interruptible: true }"
    )
    app.trouble_refunds("hold")
    app.start("worker")
    approve_refund(app)
    until(lambda: app.printed("refunding") and app.events("result"))
    app.stop()
    app.finish("cancelled")

    assert app.model.requests == {"call": 1}
    assert app.remembered().count(UNKNOWN) == 1


@pytest.mark.parametrize("is_stop", [True, False], ids=["stop", "cancel"])
def test_an_interrupted_approval_runs_nothing(app, is_stop):
    app.start("worker")
    app.ask_for_refund()
    if is_stop:
        app.stop()
    else:
        app.client.cancel(app.turn)
    app.finish("cancelled")

    assert app.model.requests == {"call": 1}, "the model was asked after the Stop"
    app.remembered()
    assert NOT_RUN in app.model.messages[-2]["content"]
    assert app.printed("refunding") == 0


def test_a_turn_that_ends_without_its_handler_keeps_its_calls(app):
    app.trouble_refunds("hold")
    app.start("worker")
    approve_refund(app)
    until(lambda: app.printed("refunding"))
    app.client.cancel(app.turn, grace=0)
    app.finish("cancelled")

    assert REFUND in app.remembered()
    assert UNKNOWN in app.model.messages[-2]["content"]


def test_failures_are_retried_and_never_reach_the_model(app):
    app.trouble_refunds("fail")
    app.model.is_down = True
    app.start("worker")
    app.send(REFUND)
    until(lambda: app.client.task(app.turn).attempts > 1)
    app.model.is_down = False

    until(lambda: app.client.task(app.turn).waiting and app.events("approval"))
    app.chat.signal(app.events("approval")[0]["signal"], True, turn=app.turn)
    app.finish()
    assert app.text() == PAID
    assert app.model.requests == {"call": 1, "report": 1}
    assert app.printed("looking up") == 1

    first_key, second_key = re.findall(
        "refunding .* with (.+)", (app.folder / "output").read_text()
    )
    assert first_key == second_key


def test_a_failing_tool_lets_the_others_finish_once(app):
    drop_approval(app)
    app.trouble_refunds("hold")
    edit(
        app,
        "shop",
        python=('return "A teapot', r'open("catalogue").close()\n    \g<0>'),
        ts=('return "A teapot', r'(await import("node:fs")).readFileSync("catalogue");\n\g<0>'),
    )
    app.start("worker")
    app.send(REFUND)
    until(lambda: app.printed("refunding") and app.printed("looking up"))
    (app.folder / "hold").unlink()
    until(lambda: app.printed("looking up") > 1)
    assert app.model.requests == {"call": 1}

    (app.folder / "catalogue").touch()
    app.finish()
    assert app.text() == PAID
    assert app.printed("refunding") == 1


def test_stop_clears_a_message_that_the_provider_refuses(app):
    app.start("worker")
    approve_refund(app)
    app.finish()

    app.send(FORBIDDEN)
    until(lambda: app.client.task(app.turn).attempts > 1)
    app.stop()
    app.finish("cancelled")

    history = app.remembered()
    assert PAID in history
    assert FORBIDDEN not in history
    assert len(app.chat.state("turns")) == 2


def only(language):
    return pytest.mark.parametrize("app", [language], indirect=True)


@only("ts")
def test_settings_with_a_tools_own_approval_a_generator_and_a_model_for_each_step(app):
    app.edit("worker", r"new ToolLoopAgent", "")
    app.edit("worker", "toolApproval: .*", 'prepareStep: () => ({ model: openai.chat("other") }),')
    app.edit(
        "worker",
        r"execute: .*shop.refund.*",
        """needsApproval: ({ order }) => order === 17,
        async *execute({ order }) { yield "wait"; yield shop.refund(order, idempotencyKey()); },""",
    )
    app.start("worker")
    approve_refund(app)
    app.finish()

    assert app.text() == PAID
    assert app.model.requests == {"call": 1, "report": 1}
    assert app.printed("refunding") == 1


@only("ts")
def test_a_callback_does_not_swallow_a_stop(app):
    drop_approval(app)
    app.edit("worker", 'history: "turns"', r'\g<0>, onStepEnd: () => job.waitForSignal("never")')
    app.start("worker")
    app.send(REFUND)
    until(lambda: app.client.task(app.turn).waiting)
    app.stop()
    app.finish("cancelled")

    assert app.model.requests == {"call": 1}
    assert PAID in str(app.chat.state("turns"))
