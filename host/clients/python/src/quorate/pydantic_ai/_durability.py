"""Quorate as one of Pydantic AI's durable execution engines."""

import asyncio
import time
from collections.abc import AsyncIterable, Mapping
from contextlib import AbstractContextManager, nullcontext
from datetime import UTC, datetime
from functools import partial
from typing import Any

from pydantic_ai import (
    AgentStreamEvent,
    DeferredToolRequests,
    DeferredToolResults,
    RunContext,
    ToolCallPart,
)
from pydantic_ai.agent import EventStreamHandler
from pydantic_ai.durable_exec import (
    JSON_CODEC,
    BaseDurabilityCapability,
    DurabilityEngineSpec,
    conversation_id_from_run_id,
)
from pydantic_ai.models import Model, ModelRequestContext

from .._ai import scope as _scope
from .._ai.events import Emitter
from .._ai.options import StepOptions
from .._durations import Duration, milliseconds
from .._errors import AttemptEnded, Cancelled, PermanentError
from .._workflow.context import current_try
from . import _approvals, _events, _history, _usage, _waits
from ._steps import StepBackend, checked


class QuorateDurability(BaseDurabilityCapability[Any]):
    """The capability that an agent needs for `run_agent`. Any other run is not recorded."""

    engine_spec = DurabilityEngineSpec(
        engine_name="Quorate",
        durable_unit_noun="step",
        durable_container_noun="task",
        codec=JSON_CODEC,
        serialization_failure=lambda error: PermanentError(f"the result is not JSON: {error}"),
        toolset_lifecycles={
            "function": "enter-always",
            "mcp": "enter-in-durable-unit",
            "dynamic": "enter-never",
        },
        # The tools of a toolset that is passed to one run would be called again by each replay.
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
        cancellation_error_types=(Cancelled,),
        control_flow_error_types=(AttemptEnded,),
    )

    def __init__(
        self,
        *,
        events: bool = True,
        approval_timeout: Duration | None = None,
        model_step: StepOptions | None = None,
        tool_step: StepOptions | None = None,
        models: Mapping[str, Model] | None = None,
        event_stream_handler: EventStreamHandler[Any] | None = None,
        name: str | None = None,
    ) -> None:
        """Without `events`, only approvals are emitted, and the model need not stream.

        A tool call is denied if its approval takes longer than `approval_timeout`. A tool's
        `metadata={"quorate": {...}}` overrides `tool_step`. The last three arguments are those of
        every engine of Pydantic AI.
        """
        handler = _emit_and(event_stream_handler) if events else event_stream_handler
        super().__init__(models=models, event_stream_handler=handler, name=name)

        milliseconds("approval_timeout", approval_timeout)
        self._approval_timeout = approval_timeout
        self._model_step = checked(model_step or {})
        self._tool_step = checked(tool_step or {})
        self._has_event_handler = event_stream_handler is not None

    @property
    def in_durable_context(self) -> bool:
        return _scope.current() is not None and current_try.get() is None

    def get_durable_operation_backend(self) -> StepBackend:
        return StepBackend(
            self.name, self._model_step, self._tool_step, has_event_handler=self._has_event_handler
        )

    def get_default_run_id(self) -> str | None:
        if not self.in_durable_context:
            return None
        scope = _scope.required()
        return _scope.digest(scope.job.key(scope.name(f"run:{self.name}")))

    def get_default_conversation_id(self, run_id: str) -> str | None:
        return conversation_id_from_run_id(run_id) if self.in_durable_context else None

    async def get_run_start_time(self, run_id: str) -> datetime | None:
        if not self.in_durable_context:
            return None
        scope = _scope.required()
        return datetime.fromtimestamp(await scope.job.step(scope.name("start"), time.time), UTC)

    async def durable_sleep(self, seconds: float) -> None:
        scope = _scope.required()
        await scope.job.sleep(scope.name("sleep"), max(seconds, 0))

    def external_event_waiter(self) -> _waits.SignalWaiter:
        return _waits.SignalWaiter()

    async def wrap_run(self, ctx: RunContext[Any], **arguments: Any) -> Any:
        scope = _scope.current()
        if not (scope and self.in_durable_context) or scope.agent == self.name:
            return await super().wrap_run(ctx, **arguments)
        with scope.enter_run(self.name):
            return await super().wrap_run(ctx, **arguments)

    async def before_model_request(
        self, ctx: RunContext[Any], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        if self.in_durable_context:
            _history.follow(_scope.required(), ctx)
        return await super().before_model_request(ctx, request_context)

    async def wrap_tool_validate(self, ctx: RunContext[Any], **arguments: Any) -> Any:
        with _call_scope("validate:", arguments["call"]):
            return await super().wrap_tool_validate(ctx, **arguments)

    async def wrap_tool_execute(self, ctx: RunContext[Any], **arguments: Any) -> Any:
        call = arguments["call"]
        execute = partial(super().wrap_tool_execute, ctx, **arguments)
        if not self.in_durable_context:
            with _call_scope("", call):
                return await execute()

        scope = _scope.required()
        approvals = _approvals.Approvals.of(scope)
        if ctx.tool_call_approved:
            approvals.resume_recorded_execution(scope, call, _label(call))
        else:
            is_inline = arguments["tool_def"].durable is False
            execute = partial(approvals.hold_back, scope, call, execute, is_inline=is_inline)

        with _call_scope("", call), _usage.shared(ctx.usage):
            return await _history.track(scope, ctx, call, execute)

    async def handle_deferred_tool_calls(
        self, ctx: RunContext[Any], *, requests: DeferredToolRequests
    ) -> DeferredToolResults | None:
        if not (self.in_durable_context and requests.approvals):
            return None

        scope = _scope.required()
        signals = _approvals.Approvals.of(scope).name_signals(scope, requests.approvals)
        await _history.save_before_wait(scope, ctx)

        emitter = _emitter(scope, ctx)
        waits = [
            _waits.approval(emitter, call, signal, self._approval_timeout)
            for call, signal in zip(requests.approvals, signals, strict=True)
        ]
        verdicts = await asyncio.gather(*waits)
        ids = [call.tool_call_id for call in requests.approvals]
        return DeferredToolResults(approvals=dict(zip(ids, verdicts, strict=True)))


def _label(call: ToolCallPart) -> str:
    return f"{call.tool_name}:{call.tool_call_id}"


def _call_scope(prefix: str, call: ToolCallPart) -> AbstractContextManager[object]:
    if not (scope := _scope.current()):
        return nullcontext()
    return scope.enter_call(prefix + _label(call), call.tool_call_id)


def _emitter(scope: _scope.Scope, ctx: RunContext[Any]) -> Emitter:
    name = ctx.agent.name if ctx.agent else None
    return Emitter(scope, name or "", ctx.run_id)


def _emit_and(handler: EventStreamHandler[Any] | None) -> EventStreamHandler[Any]:
    async def handle(ctx: RunContext[Any], events: AsyncIterable[AgentStreamEvent]) -> None:
        if scope := _scope.current():
            events = _events.emitting(_emitter(scope, ctx), events)
        if handler:
            await handler(ctx, events)

        # The handler may have stopped reading early.
        async for _ in events:
            pass

    return handle
