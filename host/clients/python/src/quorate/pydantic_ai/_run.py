"""Runs an agent in a job, with its messages in the session's state."""

import json
from collections.abc import Sequence
from typing import Any, TypeVar

from pydantic_ai import AgentRunResult, ModelMessagesTypeAdapter, UserContent
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.durable_exec import is_non_retryable, replay_scope

from .._errors import PermanentError
from .._failure import summarize
from .._job import Job
from .._workflow import steps
from . import _scope
from ._durability import QuorateDurability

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

    `history` is the key of the session's state that holds the conversation. An error that no retry
    can fix, such as `UsageLimitExceeded`, is raised as the cause of a `PermanentError`.
    """
    if not (durability := QuorateDurability.from_agent(agent)):
        raise PermanentError("the agent needs `capabilities=[QuorateDurability()]`")
    if steps.current.get():
        raise PermanentError("`run_agent` makes its own steps; inside a step, use `agent.run`")
    if history is not None and "message_history" in options:
        raise PermanentError("pass either `history` or `message_history`")

    # The run gets its name before any wait, which could reorder concurrent runs.
    with _scope.Scope.of(job).enter(durability.name, agent=durability.name), replay_scope():
        if history is not None:
            options["message_history"] = await _messages(job, history)
        try:
            result: AgentRunResult[Output] = await agent.run(prompt, **options)
        except Exception as error:
            if is_non_retryable(error):
                raise PermanentError(summarize(error)) from error
            raise

    if history is not None:
        job.state.set(history, json.loads(result.all_messages_json()))
    return result


async def _messages(job: Job, key: str) -> object:
    stored = await job.state.get(key, [])
    try:
        return ModelMessagesTypeAdapter.validate_json(json.dumps(stored))
    except ValueError as error:
        raise PermanentError(f"the state {key!r} is not a list of messages: {error}") from None
