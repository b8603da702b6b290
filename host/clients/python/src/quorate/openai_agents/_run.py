"""The steps and waits of one `run_agent`, including those of the agents that it starts.

The SDK gives a tool's exception or cancellation to the model, and goes on. So the run keeps the
first error of a step or wait, begins nothing after it, and unwinds the SDK with `Abandoned`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, TypeVar

from .._ai import scope as scopes
from .._ai.events import Emitter
from .._ai.options import StepOptions
from .._ai.scope import Scope
from .._durations import Duration
from .._errors import AttemptEnded, Cancelled, StepFailed
from .._workflow.context import current_try
from ._history import History

T = TypeVar("T")

_current: ContextVar["AgentRun | None"] = ContextVar("quorate_openai_agents_run", default=None)


class Abandoned(BaseException):
    """Passes through the SDK, which catches `Exception` and `asyncio.CancelledError`."""


@dataclass(eq=False)
class AgentRun:
    scope: Scope
    history: History
    has_events: bool
    approval_timeout: Duration | None
    model_step: StepOptions
    tool_step: StepOptions
    _failure: BaseException | None = None
    _has_started: bool = False
    _running: set[asyncio.Future[None]] = field(default_factory=set)

    @staticmethod
    def current() -> "AgentRun | None":
        """The run that records the caller's work. Work inside a step is part of that step."""
        return None if current_try.get() else _current.get()

    @property
    def is_outermost(self) -> bool:
        """Whether the caller works for the user's agent, and not for a guardrail or sub-agent."""
        return scopes.current() is self.scope

    def take_first_start(self) -> bool:
        """Whether the agent that is starting is the user's. Any later one is nested in that."""
        is_first = not self._has_started
        self._has_started = True
        return is_first

    def emitter(self) -> Emitter | None:
        """Only the user's agent emits its tokens and calls."""
        if not (self.has_events and self.is_outermost):
            return None
        return Emitter(self.scope, "", None)

    @contextmanager
    def guarding(self) -> Iterator[None]:
        """Surrounds a call of the SDK, and raises the error that has abandoned it."""
        self._failure = None
        self._has_started = False
        outer = _current.set(self)
        try:
            yield
            self._check()
        except BaseException:
            if self._failure is None:
                raise
        finally:
            _current.reset(outer)

        if self._failure is not None:
            raise self._failure

    async def attempt(self, action: Callable[[], Awaitable[T]]) -> T:
        """Awaits a workflow method unless the run has failed, and keeps its error."""
        self._check()
        try:
            return await action()
        except (Exception, Cancelled, AttemptEnded) as error:  # noqa: BLE001
            self._keep(error)

        # The SDK would cancel the other tools, whose effects the next attempt would then repeat.
        if self._running and isinstance(self._failure, StepFailed):
            await asyncio.wait(self._running)
        raise Abandoned

    async def save(self) -> None:
        """Saves the history, even if another branch has failed."""
        try:
            await self.history.save()
        except (Exception, AttemptEnded) as error:  # noqa: BLE001
            self._keep(error)
            raise Abandoned from None

    async def step(
        self, name: str, function: Callable[[], Awaitable[object]], options: StepOptions
    ) -> Any:
        """Call this within `attempt`."""
        self._check()
        ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._running.add(ended)
        try:
            return await self.scope.job.step(name, function, **options)
        except Cancelled as cancel:
            self.history.on_cancel(name, cancel, has_tokens=self.is_outermost)
            raise
        finally:
            self._running.remove(ended)
            ended.set_result(None)

    def _check(self) -> None:
        # A hook or a guardrail may have used the job itself, and swallowed the cancel.
        if self.scope.job.cancelling and not self.scope.is_compensation:
            self._keep(Cancelled("the agent was cancelled"))
        if self._failure is not None:
            raise Abandoned

    def _keep(self, error: BaseException) -> None:
        """A cancel or the attempt's end takes the place of a step's failure."""
        endings = (Cancelled, AttemptEnded)
        is_first_ending = isinstance(error, endings) and not isinstance(self._failure, endings)
        if self._failure is None or is_first_ending:
            self._failure = error
