"""Keeps an agent's messages in the session's state, also those of a turn that does not complete."""

import json
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import replace
from typing import Any

from pydantic_ai import (
    ApprovalRequired,
    CallDeferred,
    ModelMessage,
    ModelMessagesTypeAdapter,
    ModelRequest,
    ModelResponse,
    RunContext,
    SystemPromptPart,
    TextPart,
    ToolCallPart,
    ToolReturnPart,
    UserContent,
    UserPromptPart,
)
from pydantic_ai.exceptions import RunCancelled, ToolFailedError, ToolRetryError

from .._ai.events import text_of
from .._ai.scope import Scope
from .._errors import PermanentError
from .._values import to_json
from ._calls import Call, answer_all

Prompt = str | Sequence[UserContent]

_history: ContextVar["History | None"] = ContextVar("quorate_agent_history", default=None)
# The innermost call of that history around the caller.
_call: ContextVar[Call | None] = ContextVar("quorate_agent_call", default=None)


class History:
    """The conversation of one `run_agent`."""

    def __init__(
        self, scope: Scope, key: str, earlier: list[ModelMessage], stored_count: int | None
    ) -> None:
        """`stored_count` says how many of `earlier` are stored, if the turn can append to those."""
        self.scope = scope
        self.earlier = earlier
        self._key = key
        self._stored_count = stored_count
        # The stored messages may have another JSON form, and a run may change messages in place.
        self._stored_json = ModelMessagesTypeAdapter.dump_json(earlier[: stored_count or 0])
        # The run's messages so far, and the calls of its latest response that have begun.
        self._messages = earlier
        self._run_step: int | None = None
        self._calls: dict[str, Call] = {}

    @staticmethod
    async def load(scope: Scope, key: str) -> "History":
        state = scope.job.state
        value = await state.get(key, [])
        try:
            earlier = ModelMessagesTypeAdapter.validate_json(to_json(value))
        except (TypeError, ValueError) as error:
            raise PermanentError(f"the state {key!r} is not a list of messages: {error}") from None

        appended = state._count_appended(key)
        if appended is None:
            return History(scope, key, earlier, None)
        return History(scope, key, earlier, len(earlier) - appended)

    @contextmanager
    def tracking(self) -> Iterator[None]:
        """Follows the tool calls of the run in this block."""
        outer_history = _history.set(self)
        outer_call = _call.set(None)
        try:
            yield
        finally:
            _call.reset(outer_call)
            _history.reset(outer_history)

    def set(self, messages: list[ModelMessage]) -> None:
        """Writes only the turn's own messages, unless the stored ones have changed."""
        state = self.scope.job.state
        dump = ModelMessagesTypeAdapter.dump_json
        count = self._stored_count
        if count is not None and dump(messages[:count]) == self._stored_json:
            state._replace_appended(self._key, json.loads(dump(messages[count:])))
        else:
            state.set(self._key, json.loads(dump(messages)))

    def follow(self, ctx: RunContext[Any]) -> None:
        self._messages = list(ctx.messages)
        # A model may give the calls of its next response the same ids.
        if ctx.run_step != self._run_step:
            self._run_step = ctx.run_step
            self._calls = {}

    def drop_stopped_prompts(self) -> bool:
        """Leaves out the unanswered messages of stopped turns, if this turn has only just begun.

        Returns whether there were any.
        """
        if self._run_step != 1 or self._calls:
            return False

        kept = _without_last_prompts(self.earlier)
        has_dropped = kept != self.earlier
        self.earlier = self._messages = kept
        return has_dropped

    def add(self, call: Call) -> None:
        self._calls[call.part.tool_call_id] = call

    async def save_progress(self) -> None:
        await self._save(answer_all(self._messages, self._calls))

    async def save_interrupted(
        self,
        error: BaseException,
        prompt: Prompt | None,
        system_prompt: Callable[[Prompt], Awaitable[Sequence[SystemPromptPart]]],
    ) -> None:
        """Saves the turn up to the cancel, which has ended the run with `error`."""
        cancelled = RunCancelled.from_cancellation(error)
        # A task group may have wrapped a sub-agent's error, which has that agent's messages.
        if cancelled and not isinstance(error, BaseExceptionGroup):
            # An aborted request leaves an empty response, because its step returned nothing.
            messages = [message for message in cancelled.all_messages() if message.parts]
            has_begun = bool(cancelled.new_messages())
        else:
            messages = self._messages
            has_begun = self._run_step is not None
        messages = answer_all(messages if has_begun else self.earlier, self._calls)

        if prompt is not None and not has_begun:
            system: Sequence[SystemPromptPart] = []
            # Only a conversation's first run adds the system prompt.
            if not messages:
                with suppress(Exception):
                    system = await system_prompt(prompt)
            messages.append(ModelRequest(parts=[*system, UserPromptPart(prompt)]))

        text = "".join(text_of(cancel.events) for cancel in self.scope.interruptions)
        if text.strip():
            messages.append(ModelResponse(parts=[TextPart(text)], state="interrupted"))
        await self._save(messages)

    async def _save(self, messages: list[ModelMessage]) -> None:
        self.set(messages)
        await self.scope.job.state.save()


def _without_last_prompts(messages: list[ModelMessage]) -> list[ModelMessage]:
    kept = list(messages)
    while kept and isinstance(request := kept[-1], ModelRequest):
        if any(isinstance(part, ToolReturnPart) for part in request.parts):
            parts = [part for part in request.parts if not isinstance(part, UserPromptPart)]
            return [*kept[:-1], replace(request, parts=parts)]
        kept.pop()
    return kept


def follow(scope: Scope, ctx: RunContext[Any]) -> None:
    """Takes the messages of the run in `scope`, if it is the one that has the history."""
    history = _history.get()
    if history and scope is history.scope:
        history.follow(ctx)


async def track(
    scope: Scope, ctx: RunContext[Any], part: ToolCallPart, execute: Callable[[], Awaitable[Any]]
) -> Any:
    """Executes a tool call of the run in `scope`, with a save before it and one after it."""
    history = _history.get()
    parent = _call.get()
    call = Call(part)
    if history and parent:
        parent.nested.append(call)
    elif history and scope is history.scope:
        history.follow(ctx)
        history.add(call)
    else:
        return await execute()

    await history.save_progress()
    outer = _call.set(call)
    try:
        result = await execute()
    except (ApprovalRequired, CallDeferred):
        call.has_begun = False
        raise
    except (ToolRetryError, ToolFailedError) as error:
        call.fail(error)
        await history.save_progress()
        raise
    finally:
        _call.reset(outer)

    call.succeed(result)
    await history.save_progress()
    return result


async def save_before_wait(scope: Scope, ctx: RunContext[Any]) -> None:
    """A turn that waits for an approval may end without another attempt."""
    follow(scope, ctx)
    if history := _history.get():
        await history.save_progress()


def note_not_begun() -> None:
    """Reports that a cancel has kept the current call's step from beginning."""
    if call := _call.get():
        call.has_begun = False
