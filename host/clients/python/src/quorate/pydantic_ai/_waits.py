"""Waits for approvals and external events, as signals."""

from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Any

from pydantic_ai import ToolApproved, ToolCallPart, ToolDenied
from pydantic_ai.durable_exec import ExternalEventError, ExternalEventWaiter, durable_unit_scope

from .._ai import approvals
from .._ai import scope as _scope
from .._ai.events import Emitter
from .._durations import Duration
from . import _events
from ._steps import run_step


async def approval(
    emitter: Emitter, call: ToolCallPart, signal: str, timeout: Duration | None
) -> ToolApproved | ToolDenied:
    denial = await approvals.ask(emitter, signal, _events.describe(call), timeout)
    return ToolApproved() if denial is None else ToolDenied(denial)


class SignalWaiter(ExternalEventWaiter):
    """The resume token is the task's id, a slash, and the signal's name."""

    async def wait(
        self, name: str, *, ask: Callable[[str], Awaitable[Any]], timeout: timedelta | None
    ) -> Any:
        scope = _scope.required()
        signal = scope.name(f"event:{name}")

        async def hand_over() -> object:
            with durable_unit_scope():
                return await ask(f"{scope.job.id}/{signal}")

        if (immediate := await run_step(f"ask:{name}", hand_over, {})) is not None:
            return immediate

        if (answer := await scope.job.signal(signal, timeout)) is None:
            raise ExternalEventError(f"the signal {signal!r} did not arrive within {timeout}")
        try:
            return answer.json()
        except ValueError:
            raise ExternalEventError(f"the value of the signal {signal!r} is not JSON") from None
