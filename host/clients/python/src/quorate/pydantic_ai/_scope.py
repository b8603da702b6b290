"""Names the journal entries of an agent. Suspended tasks depend on these names.

Each run and each tool call numbers its own entries. So parallel calls of one tool keep their
results, even if a replay starts them in another order.
"""

import hashlib
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from weakref import WeakKeyDictionary

from .._job import Job
from .._values import clip

# With a digest, a name stays below the API's limit of 256 bytes.
_NAME_BYTES_MAX = 200

_current: ContextVar["Scope | None"] = ContextVar("quorate_agent_scope", default=None)
# The runs that each attempt has started, by the agent's name.
_runs: WeakKeyDictionary[object, Counter[str]] = WeakKeyDictionary()


@dataclass(frozen=True)
class Scope:
    job: Job
    prefix: str = ""
    # The agent for whose run `run_agent` has opened this scope.
    agent: str | None = None
    # The id of the innermost tool call around this scope.
    call: str | None = None
    _uses: Counter[str] = field(default_factory=Counter)

    @staticmethod
    def of(job: Job) -> "Scope":
        scope = current()
        if scope and scope.job is job:
            return scope
        return Scope(job, _uses=_runs.setdefault(job._workflow("step"), Counter()))

    def name(self, label: str) -> str:
        """Returns a name that is new in this attempt."""
        self._uses[label] += 1
        number = self._uses[label]
        name = self.prefix + (label if number == 1 else f"{label}~{number}")

        if len(name.encode()) > _NAME_BYTES_MAX:
            return f"{clip(name, _NAME_BYTES_MAX)}~{digest(name)}"
        return name

    @contextmanager
    def enter(
        self, label: str, *, agent: str | None = None, call: str | None = None
    ) -> Iterator[None]:
        outer = _current.set(Scope(self.job, f"{self.name(label)}/", agent, call or self.call))
        try:
            yield
        finally:
            _current.reset(outer)


def current() -> Scope | None:
    return _current.get()


def required() -> Scope:
    scope = current()
    assert scope, "Pydantic AI starts durable operations only in a durable context"
    return scope


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:24]
