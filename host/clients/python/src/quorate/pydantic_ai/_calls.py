"""Gives each tool call of an unfinished turn a return, without which providers refuse a history."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace

from pydantic_ai import (
    ModelMessage,
    ModelRequest,
    ModelResponse,
    ToolCallPart,
    ToolReturn,
    ToolReturnPart,
)
from pydantic_ai.exceptions import ToolFailedError, ToolRetryError

from .._ai import NOT_RUN, UNKNOWN
from .._values import clip

_NESTED = "Before that, it had made these calls:"
# The caller never asked for a sub-agent's results, so they must not fill its context.
_NESTED_BYTES_MAX = 1000


@dataclass(eq=False)
class Call:
    """One execution of a tool call."""

    part: ToolCallPart
    has_begun: bool = True
    # The calls of the sub-agents in a tool that makes its own steps.
    nested: list["Call"] = field(default_factory=list)
    _result: ToolReturnPart | None = None

    def succeed(self, result: object) -> None:
        returned = result if isinstance(result, ToolReturn) else ToolReturn(result)
        self._result = replace(
            self._return(returned.return_value), outcome="success", metadata=returned.metadata
        )

    def fail(self, error: ToolRetryError | ToolFailedError) -> None:
        part = error.tool_retry if isinstance(error, ToolRetryError) else error.tool_failed
        if isinstance(part, ToolReturnPart):
            self._result = part

    def answer(self) -> ToolReturnPart:
        if self._result:
            return self._result

        lines = [UNKNOWN if self.has_begun else NOT_RUN]
        if nested := list(self._describe_nested()):
            lines += [_NESTED, *nested]
        return self._return("\n".join(lines))

    def _describe_nested(self) -> Iterator[str]:
        for call in self.nested:
            if call.has_begun:
                args = clip(call.part.args_as_json_str(), _NESTED_BYTES_MAX)
                result = call._result.model_response_str() if call._result else "outcome unknown"
                yield f"- {call.part.tool_name} {args}: {clip(result, _NESTED_BYTES_MAX)}"
            if not call._result:
                yield from call._describe_nested()

    def _return(self, content: object) -> ToolReturnPart:
        return ToolReturnPart(
            tool_name=self.part.tool_name,
            content=content,
            tool_call_id=self.part.tool_call_id,
            tool_kind=self.part.tool_kind,
            ui_visibility=self.part.ui_visibility,
            outcome="interrupted",
        )


def answer_all(messages: list[ModelMessage], calls: Mapping[str, Call]) -> list[ModelMessage]:
    """Returns the messages with a return for each call of the last response."""
    answered = list(messages)
    # Pydantic AI marks an interruption with a request, which has the returns that it knows.
    last = answered[-1] if answered else None
    request = ModelRequest(parts=[], state="interrupted")
    if isinstance(last, ModelRequest) and last.state == "interrupted":
        request = last
        answered.pop()

    returns = {it.tool_call_id: it for it in request.parts if isinstance(it, ToolReturnPart)}
    others = [part for part in request.parts if not isinstance(part, ToolReturnPart)]
    ordered = [
        returns.get(part.tool_call_id) or _execution_of(part, calls).answer()
        for part in _unanswered(answered)
    ]
    if ordered or others:
        answered.append(replace(request, parts=[*ordered, *others]))
    return answered


def _execution_of(part: ToolCallPart, calls: Mapping[str, Call]) -> Call:
    return calls.get(part.tool_call_id) or Call(part, has_begun=False)


def _unanswered(messages: list[ModelMessage]) -> list[ToolCallPart]:
    returned: set[str] = set()
    for message in reversed(messages):
        if isinstance(message, ModelResponse):
            return [call for call in message.tool_calls if call.tool_call_id not in returned]
        returned |= {it.tool_call_id for it in message.parts if isinstance(it, ToolReturnPart)}
    return []
