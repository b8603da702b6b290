"""Runs Pydantic AI's durable operations as steps."""

import json
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, cast

from pydantic_ai.durable_exec import (
    DurableOperationId,
    EventStreamHandlerId,
    JournalCallableOperationBackend,
    ModelCompactMessagesId,
    ModelCountTokensId,
    ModelRequestId,
    RoleBasedOperationConfig,
    ToolsetCallToolId,
    is_non_retryable,
    record_durable_unit,
)
from pydantic_ai.exceptions import UserError

from .._ai import scope as _scope
from .._ai.options import StepOptions
from .._errors import Cancelled, PermanentError, StepFailed
from .._failure import summarize
from .._workflow import causes
from . import _history, _usage


def checked(options: Any) -> StepOptions:
    if not (isinstance(options, dict) and options.keys() <= StepOptions.__optional_keys__):
        raise UserError(
            f"expected a dict of `retries`, `backoff`, `timeout` or `interruptible`, not {options!r}"
        )
    return cast(StepOptions, options)


class NotRetryable(PermanentError):
    """Ends a step's retries. The journal records `facts`, from which a replay restores the cause."""

    facts = ""


class StepBackend(JournalCallableOperationBackend[StepOptions]):
    def __init__(
        self, agent: str, model: StepOptions, tool: StepOptions, *, has_event_handler: bool
    ) -> None:
        def for_tool(_operation: object, definition: Any, _name: str) -> StepOptions:
            metadata = definition.tool_def.metadata if definition else None
            return tool | checked((metadata or {}).get("quorate", {}))

        config = RoleBasedOperationConfig[StepOptions](
            model=model, event={}, capability={}, tool=tool, resolve_tool=for_tool
        )
        super().__init__(agent_name=agent, config=config)
        self._agent = agent
        self._has_event_handler = has_event_handler

    async def execute(
        self,
        *,
        operation_id: DurableOperationId,
        name: str,
        body: Callable[[], Awaitable[object]],
        cache_key: tuple[object, ...],
        config: StepOptions,
    ) -> object:
        if isinstance(operation_id, EventStreamHandlerId) and not self._has_event_handler:
            # This only calls `job.emit`, which needs no step to happen once.
            return await body()

        if isinstance(operation_id, ToolsetCallToolId):
            return await _run_tool(body, config)
        if isinstance(operation_id, ModelRequestId | ModelCompactMessagesId | ModelCountTokensId):
            config = StepOptions(interruptible=True) | config

        if isinstance(operation_id, ModelRequestId):
            # Without the model's id, a deploy can change the model while a task waits.
            return await run_step(_scope.MODEL, body, config)
        return await run_step(name.removeprefix(f"{self._agent}__"), body, config)


async def _run_tool(body: Callable[[], Awaitable[object]], options: StepOptions) -> object:
    scope = _scope.required()
    name = scope.name_of(_scope.TOOL, scope.next_number(_scope.TOOL))
    meter = _usage.Meter()

    try:
        result = await run_step(_scope.TOOL, partial(meter.measure, body), options)
    except Cancelled as cancel:
        if name not in cancel.in_doubt:
            _history.note_not_begun()
        raise
    return meter.restore(result)


async def run_step(label: str, body: Callable[[], Awaitable[object]], options: StepOptions) -> Any:
    """Raises the body's own error, because hooks and fallbacks select errors by their class."""
    scope = _scope.required()
    has_run = False

    if scope.job.cancelling and not scope.is_compensation:
        # A tool has swallowed the first `Cancelled`, as `gather` with `return_exceptions` does.
        raise Cancelled("the agent was cancelled")

    async def function() -> Any:
        nonlocal has_run
        has_run = True
        try:
            return await body()
        except Exception as error:
            if not is_non_retryable(error):
                raise
            final = NotRetryable(summarize(error))
            final.facts = json.dumps(causes.describe(error))
            raise final from error

    try:
        return await scope.job.step(scope.name(label), function, **options)
    except Cancelled as cancel:
        scope.interruptions.append(cancel)
        raise
    except StepFailed as failure:
        cause = failure.__cause__ or failure
    finally:
        record_durable_unit(executed=has_run)

    if isinstance(cause, NotRetryable):
        cause = cause.__cause__ or causes.restore(causes.parse(cause.facts.encode())) or cause
    raise cause
