"""Turns Pydantic AI's stream events into the small events of docs/guides/pydantic-ai.md."""

from collections.abc import AsyncIterable, AsyncIterator
from typing import Any

from pydantic_ai import messages

from .._ai.events import Emitter, Tokens, describe_call


def describe(call: messages.ToolCallPart) -> dict[str, Any]:
    return describe_call(call.tool_call_id, call.tool_name, call.args_as_dict())


async def emitting(
    emitter: Emitter, events: AsyncIterable[messages.AgentStreamEvent]
) -> AsyncIterator[messages.AgentStreamEvent]:
    """Emits the events, and passes them on."""
    tokens = Tokens(emitter)
    async for event in events:
        match event:
            case messages.PartStartEvent(part=messages.TextPart() as text):
                tokens.add("text", text.content)
            case messages.PartDeltaEvent(delta=messages.TextPartDelta() as more_text):
                tokens.add("text", more_text.content_delta)
            case messages.PartStartEvent(part=messages.ThinkingPart() as thought):
                tokens.add("thinking", thought.content)
            case messages.PartDeltaEvent(delta=messages.ThinkingPartDelta() as more_thought):
                tokens.add("thinking", more_thought.content_delta or "")
            case messages.FunctionToolCallEvent():
                emitter.emit("tool", **describe(event.part))
            case messages.FunctionToolResultEvent():
                emitter.emit("result", call=event.tool_call_id, outcome=event.part.outcome)
            case messages.ModelResponseRejectedEvent():
                tokens.flush()
                emitter.emit("rejected")
        yield event
    tokens.flush()
