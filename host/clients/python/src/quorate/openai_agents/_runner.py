"""Runs an agent in a job, together with the agents that it hands off to or starts."""

import asyncio
import copy
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from agents import (
    Agent,
    Handoff,
    Model,
    RunConfig,
    RunContextWrapper,
    Runner,
    RunResult,
    RunResultStreaming,
    RunState,
    Tool,
    ToolApprovalItem,
    TResponseInputItem,
)
from agents.run import AgentRunner, get_default_agent_runner, set_default_agent_runner

from .._ai import REFUSALS, approvals
from .._ai import scope as scopes
from .._ai.events import Emitter, describe_call
from .._ai.options import StepOptions
from .._durations import Duration, milliseconds
from .._errors import Cancelled, PermanentError, StepFailed
from .._job import Job
from .._workflow.context import current_try
from ._history import History
from ._model import RecordedModel, RecordedProvider
from ._run import AgentRun
from ._tools import parse_arguments, recorded_tool


async def run_agent(
    job: Job,
    agent: Agent[Any],
    prompt: str | Sequence[TResponseInputItem],
    *,
    history: str | None = None,
    history_turns: int | None = None,
    events: bool = True,
    approval_timeout: Duration | None = None,
    model_step: StepOptions | None = None,
    tool_step: StepOptions | None = None,
    **options: Any,
) -> RunResult:
    """Calls `Runner.run(agent, prompt, **options)`, with each model request and tool call as a step.

    The model never sees a Stop or a tool's exception. Those are raised here, as `Cancelled` and
    `StepFailed`, once the history has the turn so far.

    `history` is the key of the session's state that holds the conversation, as a list of each
    turn's items. The model gets the last `history_turns` of them, or by default all.

    Each approval is a signal, and is denied after `approval_timeout`. Without `events`, only
    approvals and decisions are emitted, and the model need not stream.
    """
    if current_try.get():
        raise PermanentError("`run_agent` makes its own steps; inside a step, use `Runner.run`")
    milliseconds("approval_timeout", approval_timeout)
    _RecordingRunner.install()

    # The run gets its name before any wait, which could reorder concurrent runs.
    with scopes.Scope.of(job).enter_run("agent") as scope:
        stored = History(job, history, prompt)
        await stored.load(history_turns)
        run = AgentRun(scope, stored, events, approval_timeout, model_step or {}, tool_step or {})

        try:
            result = await _continue(run, agent, options)
        except Cancelled:
            await stored.save()
            raise

    items = [item for item in result.new_items if not isinstance(item, ToolApprovalItem)]
    stored.write([item.to_input_item() for item in items])
    return result


async def _continue(run: AgentRun, agent: Agent[Any], options: dict[str, Any]) -> RunResult:
    """A message that the provider refuses must not fail each turn after the Stop that ends its own."""
    try:
        with run.guarding():
            return await Runner.run(agent, run.history.input(), **options)
    except StepFailed as failure:
        is_refusal = getattr(failure.__cause__, "status_code", None) in REFUSALS
        if not (is_refusal and await run.history.drop_stopped_prompts()):
            raise

    with run.guarding():
        return await Runner.run(agent, run.history.input(), **options)


class _RecordingRunner(AgentRunner):
    """Gets every `Runner.run` of the process, and records those that happen within `run_agent`.

    Nothing else reaches the agent of a guardrail or of `as_tool`, which are hidden in closures.
    """

    def __init__(self, runner: AgentRunner) -> None:
        self._runner = runner

    @staticmethod
    def install() -> None:
        if not isinstance(runner := get_default_agent_runner(), _RecordingRunner):
            set_default_agent_runner(_RecordingRunner(runner))

    async def run(self, starting_agent: Agent[Any], input: Any, **options: Any) -> RunResult:
        if not (run := AgentRun.current()):
            return await self._runner.run(starting_agent, input, **options)

        if run.take_first_start():
            return await self._run_to_end(run, starting_agent, input, options)
        with scopes.required().enter_run(starting_agent.name):
            return await self._run_to_end(run, starting_agent, input, options)

    def run_streamed(
        self, starting_agent: Agent[Any], input: Any, **options: Any
    ) -> RunResultStreaming:
        if not AgentRun.current():
            return self._runner.run_streamed(starting_agent, input, **options)

        # The SDK's background task inherits the scope. Its approvals reach the calling agent's run.
        with scopes.required().enter_run(starting_agent.name):
            agent = _Copies().agent(starting_agent)
            return self._runner.run_streamed(agent, input, **_recorded_options(options))

    def run_sync(self, starting_agent: Agent[Any], input: Any, **options: Any) -> RunResult:
        return self._runner.run_sync(starting_agent, input, **options)

    async def _run_to_end(
        self, run: AgentRun, original: Agent[Any], input: Any, options: dict[str, Any]
    ) -> RunResult:
        agent = _Copies().agent(original)
        options = _recorded_options(options)

        result = await self._runner.run(agent, input, **options)
        while result.interruptions:
            state = result.to_state()
            # The state has a copy of the usage, which a sub-agent must share with its caller.
            assert state._context
            state._context.usage = result.context_wrapper.usage

            # A turn that waits for an approval may end without another attempt.
            await run.attempt(run.history.save)
            await asyncio.gather(*[_decide(run, state, it) for it in result.interruptions])
            # The state has the context, with the decisions.
            options.pop("context", None)
            result = await self._runner.run(agent, state, **options)
        return result


async def _decide(run: AgentRun, state: RunState[Any], item: ToolApprovalItem) -> None:
    scope = scopes.required()
    call, tool = item.call_id or "", item.name or ""
    arguments = parse_arguments(item.arguments)

    signal = approvals.signal_of(scope, scope.name(f"approval:{call}"), tool, arguments)
    emitter = Emitter(scope, item.agent.name, scope.prefix)
    question = describe_call(call, tool, arguments)
    denial = await run.attempt(
        partial(approvals.ask, emitter, signal, question, run.approval_timeout)
    )

    if denial is None:
        state.approve(item)
        return

    state.reject(item, rejection_message=denial)
    if run.is_outermost:
        run.history.on_output(call, denial)


def _recorded_options(options: dict[str, Any]) -> dict[str, Any]:
    config = options.get("run_config") or RunConfig()
    if isinstance(config, dict):
        config = RunConfig(**config)

    if options.get("session") is not None:
        raise PermanentError("each replay would add to the SDK's `session`; use `history` instead")
    if config.sandbox or config.input_queue:
        raise PermanentError("`run_agent` cannot record a run that has a sandbox or an input queue")

    provider = RecordedProvider(config.model_provider)
    config = replace(config, model=_recorded_model(config.model), model_provider=provider)
    return options | {"run_config": config}


def _recorded_model(model: str | Model | None) -> str | Model | None:
    """A name stays, because the SDK derives default settings from it."""
    return RecordedModel(model) if isinstance(model, Model) else model


class _Copies:
    """Copies of one run's agents, with recorded models and tools. Handoffs may form a cycle."""

    def __init__(self) -> None:
        # Each entry keeps its original alive, so that no other agent gets its id.
        self._by_id: dict[int, tuple[Agent[Any], Agent[Any]]] = {}

    def agent(self, original: Agent[Any]) -> Agent[Any]:
        if id(original) in self._by_id:
            return self._by_id[id(original)][1]
        agent = copy.copy(original)
        self._by_id[id(original)] = original, agent

        async def get_all_tools(run_context: RunContextWrapper[Any]) -> list[Tool]:
            """Also has the tools of MCP servers."""
            tools = await type(agent).get_all_tools(agent, run_context)
            return [recorded_tool(tool) for tool in tools]

        agent.model = _recorded_model(original.model)
        agent.tools = [recorded_tool(tool) for tool in original.tools]
        agent.handoffs = [self._handoff(it) for it in original.handoffs]
        vars(agent)["get_all_tools"] = get_all_tools
        return agent

    def _handoff(self, target: Agent[Any] | Handoff[Any, Any]) -> Agent[Any] | Handoff[Any, Any]:
        if isinstance(target, Agent):
            return self.agent(target)

        async def hand_off(context: RunContextWrapper[Any], arguments: str) -> Agent[Any]:
            return self.agent(await target.on_invoke_handoff(context, arguments))

        handoff = copy.copy(target)
        handoff.on_invoke_handoff = hand_off
        return handoff
