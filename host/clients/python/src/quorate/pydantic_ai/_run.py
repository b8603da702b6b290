"""Runs an agent in a job, with its messages in the session's state."""

from collections.abc import Sequence
from functools import partial
from typing import Any, TypeVar

from pydantic_ai import AgentRunResult, ModelHTTPError, SystemPromptPart, UserContent
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.durable_exec import is_non_retryable, replay_scope

from .._ai import REFUSALS
from .._ai.scope import Scope
from .._errors import Cancelled, PermanentError
from .._failure import summarize
from .._job import Job
from .._workflow.context import current_try
from ._durability import QuorateDurability
from ._history import History, Prompt

Output = TypeVar("Output")


async def run_agent(
    job: Job,
    agent: AbstractAgent[Any, Output],
    prompt: str | Sequence[UserContent] | None = None,
    *,
    history: str | None = None,
    **options: Any,
) -> AgentRunResult[Output]:
    """Calls `agent.run(prompt, **options)`, with each model request and tool call as a step.

    `history` is the key of the session's state that holds the conversation. Each tool call is saved
    there. A Stop or a cancel saves the turn so far, and raises `Cancelled`.

    An error that no retry can fix, such as `UsageLimitExceeded`, is raised as the cause of a
    `PermanentError`.
    """
    if not (durability := QuorateDurability.from_agent(agent)):
        raise PermanentError("the agent needs `capabilities=[QuorateDurability()]`")
    if current_try.get():
        raise PermanentError("`run_agent` makes its own steps; inside a step, use `agent.run`")
    if history is not None and "message_history" in options:
        raise PermanentError("pass either `history` or `message_history`")

    # The run gets its name before any wait, which could reorder concurrent runs.
    outer = Scope.of(job)
    with outer.enter_run(durability.name, agent=durability.name) as scope, replay_scope():
        # A replay has to know its recorded approvals before the first tool call.
        await scope.run.load_entries()
        if history is None:
            return await _run(agent, prompt, options)

        stored = await History.load(scope, history)
        try:
            with stored.tracking():
                result = await _continue(agent, prompt, options, stored)
        except (Exception, Cancelled, BaseExceptionGroup) as error:
            if job.cancelling:
                system_prompt = partial(_system_prompt, agent, options)
                await stored.save_interrupted(error, prompt, system_prompt)
            raise

    stored.set(result.all_messages())
    return result


async def _continue(
    agent: AbstractAgent[Any, Output],
    prompt: Prompt | None,
    options: dict[str, Any],
    history: History,
) -> AgentRunResult[Output]:
    """A message that the provider refuses must not fail each turn after the Stop that ends its own."""
    try:
        return await _run(agent, prompt, options | {"message_history": history.earlier})
    except ModelHTTPError as error:
        may_drop = prompt is not None and error.status_code in REFUSALS
        if not (may_drop and history.drop_stopped_prompts()):
            raise
    return await _run(agent, prompt, options | {"message_history": history.earlier})


async def _run(
    agent: AbstractAgent[Any, Output], prompt: Prompt | None, options: dict[str, Any]
) -> AgentRunResult[Output]:
    try:
        result: AgentRunResult[Output] = await agent.run(prompt, **options)
    except Exception as error:
        if is_non_retryable(error):
            raise PermanentError(summarize(error)) from error
        raise
    return result


async def _system_prompt(
    agent: AbstractAgent[Any, Any], options: dict[str, Any], prompt: Prompt
) -> Sequence[SystemPromptPart]:
    parts: Sequence[SystemPromptPart] = await agent.system_prompt_parts(
        deps=options.get("deps"), model=options.get("model"), prompt=prompt
    )
    return parts
