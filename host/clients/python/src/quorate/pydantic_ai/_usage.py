"""Records what a tool's step adds to `ctx.usage`, because a replay skips the tool.

Parallel tools share one `RunUsage`, so its growth during a step may come from another step. A copy
for each tool would hide their requests from each other's limits. So while a tool runs, the shared
object has a subclass that also credits each change to the step that makes it.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from decimal import Decimal
from typing import Any

from pydantic import TypeAdapter
from pydantic_ai.usage import RequestUsage, RunUsage

# The field that Pydantic AI's own form of a tool's result has for this.
_FIELD = "usage_delta"
_CODEC = TypeAdapter(RunUsage)

_shared: ContextVar[RunUsage | None] = ContextVar("quorate_agent_usage", default=None)
_meter: ContextVar["Meter | None"] = ContextVar("quorate_agent_meter", default=None)
# The running steps of each watched usage, by its `id`.
_watchers: Counter[int] = Counter()


@contextmanager
def shared(usage: RunUsage) -> Iterator[None]:
    """Names the usage of the tool call in this block."""
    outer = _shared.set(usage)
    try:
        yield
    finally:
        _shared.reset(outer)


class Meter:
    """The usage of one step, in all of its tries in this attempt."""

    def __init__(self) -> None:
        self.usage = _shared.get()
        self.spent = RunUsage()
        self._has_run = False

    async def measure(self, body: Callable[[], Awaitable[object]]) -> object:
        """Returns the body's encoded result, with the usage in it."""
        self._has_run = True
        if self.usage is None or type(self.usage) not in (RunUsage, _Watched):
            return await body()

        outer = _meter.set(self)
        try:
            with _watching(self.usage):
                result = await body()
        finally:
            _meter.reset(outer)

        if isinstance(result, dict) and self.spent.has_values():
            return result | {_FIELD: _CODEC.dump_python(self.spent, mode="json")}
        return result

    def restore(self, result: object) -> object:
        """Adds the recorded usage of a step that has not run here, and returns its plain result."""
        if not isinstance(result, dict):
            return result

        recorded = result.pop(_FIELD, None)
        if recorded and self.usage is not None and not self._has_run:
            self.usage.incr(_CODEC.validate_python(recorded))
        return result


class _Watched(RunUsage):
    def __setattr__(self, name: str, value: Any) -> None:
        if isinstance(value, int | float | Decimal) and (spent := _spent_on(self)):
            change = value - (getattr(self, name, None) or 0)
            setattr(spent, name, (getattr(spent, name, None) or 0) + change)
        super().__setattr__(name, value)

    def incr(self, incr_usage: RunUsage | RequestUsage) -> None:
        super().incr(incr_usage)
        # The details are changed in place, and not assigned.
        if spent := _spent_on(self):
            spent.incr(RunUsage(details=incr_usage.details))

    def __copy__(self) -> RunUsage:
        return RunUsage(**self.__dict__ | {"details": dict(self.details)})


def _spent_on(usage: RunUsage) -> RunUsage | None:
    meter = _meter.get()
    return meter.spent if meter and meter.usage is usage else None


@contextmanager
def _watching(usage: RunUsage) -> Iterator[None]:
    _watchers[id(usage)] += 1
    usage.__class__ = _Watched
    try:
        yield
    finally:
        _watchers[id(usage)] -= 1
        if not _watchers[id(usage)]:
            del _watchers[id(usage)]
            usage.__class__ = RunUsage
