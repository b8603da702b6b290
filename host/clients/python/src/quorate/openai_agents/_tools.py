"""Makes each call of a tool a step."""

import copy
import dataclasses
import json
import math
from contextvars import ContextVar
from functools import partial
from typing import Any

from agents import (
    FunctionTool,
    ItemHelpers,
    ModelBehaviorError,
    RunContextWrapper,
    Tool,
    default_tool_error_function,
)
from agents import tool as sdk
from agents.tool_context import ToolContext
from agents.util._approvals import evaluate_function_tool_approval
from pydantic import BaseModel

from .._ai import scope as scopes
from .._ai.events import describe_call
from .._errors import PermanentError
from ._run import AgentRun

# These run in the worker, where the SDK offers no way to record them.
_UNRECORDED = (sdk.ApplyPatchTool, sdk.ComputerTool, sdk.CustomTool, sdk.LocalShellTool)

_key: ContextVar[str] = ContextVar("quorate_tool_key")


def idempotency_key() -> str:
    """In a tool, returns an idempotency key for the call, which is the same in every attempt."""
    if not (key := _key.get(None)):
        raise RuntimeError("call `idempotency_key` in a tool that `run_agent` runs")
    return key


def recorded_tool(tool: Tool) -> Tool:
    if isinstance(tool, _UNRECORDED) or (isinstance(tool, sdk.ShellTool) and tool.executor):
        raise PermanentError(
            f"each replay would repeat the calls of the {type(tool).__name__} {tool.name!r};"
            " use a function tool"
        )
    if not isinstance(tool, FunctionTool) or isinstance(tool.on_invoke_tool, _Invoker):
        return tool

    recorded = copy.copy(tool)
    recorded.on_invoke_tool = _Invoker(tool)
    # The timer must run inside the step, because a replay cannot repeat it.
    recorded.timeout_seconds = None
    if callable(tool.needs_approval):
        recorded.needs_approval = partial(_needs_approval, tool)
    return recorded


def parse_arguments(arguments: str | None) -> object:
    try:
        return json.loads(arguments or "{}")
    except ValueError:
        return arguments


async def _needs_approval(
    tool: FunctionTool, context: RunContextWrapper[Any], arguments: dict[str, Any], call: str
) -> bool:
    """The SDK also asks if validation would change the arguments, but only for its own invoker."""
    verdict = await evaluate_function_tool_approval(tool, context, json.dumps(arguments), call)
    return bool(verdict.outcome == "require_approval")


class _Invoker:
    def __init__(self, tool: FunctionTool) -> None:
        self._tool = tool
        # The same tool, whose exceptions fail its step unless the user has chosen otherwise.
        self._failing = copy.copy(tool)
        if sdk.resolve_function_tool_failure_error_function(tool) is default_tool_error_function:
            sdk.set_function_tool_failure_error_function(self._failing, _report_bad_arguments)

    async def __call__(self, context: ToolContext[Any], arguments: str) -> Any:
        if not (run := AgentRun.current()):
            return await _invoke(self._tool, context, arguments)

        call = context.tool_call_id
        emitter = run.emitter()
        is_outermost = run.is_outermost
        if emitter:
            emitter.emit("tool", **describe_call(call, self._tool.name, parse_arguments(arguments)))

        with scopes.required().enter_call(f"{self._tool.name}:{call}", call) as scope:
            step = scope.name(scopes.TOOL)
            if is_outermost:
                await run.attempt(partial(run.history.save_begun, call, step))

            if self._tool._is_agent_tool:
                # The sub-agent makes its own steps.
                output = await self._tool.on_invoke_tool(context, arguments)
                if not output:
                    # A streamed one has paused for an approval, and the SDK will call it again.
                    return output
            else:
                execute = partial(self._execute, scope.job.key(step), context, arguments)
                output = await run.attempt(partial(run.step, step, execute, run.tool_step))

        if emitter:
            emitter.emit("result", call=call, outcome="success")
        if is_outermost:
            await self._save(run, context, output)
        return output

    async def _execute(self, key: str, context: ToolContext[Any], arguments: str) -> object:
        outer = _key.set(key)
        try:
            output = await _invoke(self._failing, context, arguments)
        finally:
            _key.reset(outer)

        # A tool may return any object, of which the model gets the text.
        is_data = self._tool.output_json_schema is not None or _is_data(output)
        return output if is_data else str(output)

    async def _save(self, run: AgentRun, context: ToolContext[Any], output: object) -> None:
        # The model must not get an output that a guardrail has yet to see.
        if self._tool.tool_output_guardrails or not context.tool_call:
            return

        item = ItemHelpers.tool_call_output_item(context.tool_call, output)
        run.history.on_output(context.tool_call_id, item["output"])
        await run.save()


async def _invoke(tool: FunctionTool, context: ToolContext[Any], arguments: str) -> Any:
    return await sdk.invoke_function_tool(function_tool=tool, context=context, arguments=arguments)


def _report_bad_arguments(context: RunContextWrapper[Any], error: Exception) -> Any:
    """`None` lets the SDK raise the error. No retry would repair the model's own mistake."""
    if isinstance(error, ModelBehaviorError):
        return default_tool_error_function(context, error)
    return None


def _is_data(value: object) -> bool:
    if type(value) is list:
        return all(map(_is_data, value))
    if type(value) is dict:
        return all(type(key) is str and _is_data(item) for key, item in value.items())
    if type(value) is float:
        return math.isfinite(value)

    is_record = isinstance(value, BaseModel) or dataclasses.is_dataclass(value)
    return is_record or value is None or type(value) in (str, int, bool)
