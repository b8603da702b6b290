"""Asks for the approval of a tool call, and waits for the answer as a signal."""

import json
from typing import Any

from .._durations import Duration
from .._values import Payload
from .events import Emitter
from .scope import Scope, digest

PREFIX = "approve-"


def signal_of(scope: Scope, name: str, tool: str, args: object) -> str:
    # An answer must fit no other turn, nor other arguments after a retry from an earlier step.
    subject = [scope.job.id, name, tool, args]
    return PREFIX + digest(json.dumps(subject, sort_keys=True))


async def ask(
    emitter: Emitter, signal: str, call: dict[str, Any], timeout: Duration | None
) -> str | None:
    """Returns what the model is told of a denial, or `None` if the call is approved."""
    emitter.emit("approval", signal=signal, **call)
    denial = _denial(await emitter.job.signal(signal, timeout))
    emitter.emit("decision", signal=signal, approved=denial is None)
    return denial


def _denial(answer: Payload | None) -> str | None:
    if answer is None:
        return "The tool call was not approved in time."
    try:
        value = answer.json()
    except ValueError:
        value = answer.data.decode(errors="replace")

    if value is True:
        return None
    if value and isinstance(value, str):
        return f"The tool call was denied: {value}"
    return "The tool call was denied."
