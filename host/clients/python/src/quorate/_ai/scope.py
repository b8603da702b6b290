"""Names the journal entries of an agent. Suspended tasks depend on these names.

Each run and each tool call numbers its own entries. So parallel calls of one tool keep their
results, even if a replay starts them in another order.
"""

import hashlib
from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from weakref import WeakKeyDictionary

from .._errors import Cancelled
from .._job import Job
from .._values import clip
from .._workflow.run import Run

# The labels of a model request's step, and of a tool's step within its call's scope.
MODEL = "model"
TOOL = "call"

# With a digest, a name stays below the API's limit of 256 bytes.
_NAME_BYTES_MAX = 200

_current: ContextVar["Scope | None"] = ContextVar("quorate_agent_scope", default=None)
# The runs that each attempt has started, by the agent's name.
_runs: WeakKeyDictionary[object, Counter[str]] = WeakKeyDictionary()


@dataclass(frozen=True, eq=False)
class Scope:
    job: Job
    prefix: str = ""
    # The agent for whose run `run_agent` has opened this scope.
    agent: str | None = None
    # The id of the innermost tool call around this scope.
    call: str | None = None
    # Whether the agent's run began after a graceful cancel had interrupted the handler.
    is_compensation: bool = False
    # The errors with which that cancel has interrupted this scope's own steps.
    interruptions: list[Cancelled] = field(default_factory=list)
    _uses: Counter[str] = field(default_factory=Counter)

    @staticmethod
    def of(job: Job) -> "Scope":
        scope = current()
        if scope and scope.job is job:
            return scope
        return Scope(job, _uses=_runs.setdefault(job._workflow("step"), Counter()))

    @property
    def run(self) -> Run:
        return self.job._workflow("step")

    def name(self, label: str) -> str:
        """Returns a name that is new in this attempt."""
        self._uses[label] += 1
        return self.name_of(label, self._uses[label])

    def name_of(self, label: str, number: int) -> str:
        """The name of the label's use with this number, which counts from 1."""
        name = self.prefix + (label if number == 1 else f"{label}~{number}")
        if len(name.encode()) > _NAME_BYTES_MAX:
            return f"{clip(name, _NAME_BYTES_MAX)}~{digest(name)}"
        return name

    def next_number(self, label: str) -> int:
        return self._uses[label] + 1

    def set_next_number(self, label: str, number: int) -> None:
        self._uses[label] = number - 1

    def enter_run(self, label: str, *, agent: str | None = None) -> AbstractContextManager["Scope"]:
        prefix = f"{self.name(label)}/"
        return _entered(Scope(self.job, prefix, agent, self.call, self.job.cancelling))

    def enter_call(self, label: str, call: str) -> AbstractContextManager["Scope"]:
        prefix = f"{self.name(label)}/"
        return _entered(Scope(self.job, prefix, None, call, self.is_compensation))


@contextmanager
def _entered(scope: Scope) -> Iterator[Scope]:
    outer = _current.set(scope)
    try:
        yield scope
    finally:
        _current.reset(outer)


def current() -> Scope | None:
    return _current.get()


def required() -> Scope:
    scope = current()
    assert scope, "only the run of an agent in a job makes steps"
    return scope


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:24]
