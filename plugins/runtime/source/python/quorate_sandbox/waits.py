"""What the scheduler knows of jobs, of their threads, and of what those wait for."""

import enum
import itertools
import math
import time
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Protocol

# The library must be imported after the threads have been replaced.
if TYPE_CHECKING:
    from quorate._link import Leash

_idents = itertools.count(1 << 32)


class Deadlock(RuntimeError):
    """A wait can never end."""


class Unwound(BaseException):
    """Ends a thread that a worker would leave running, because it buries the others."""


class Role(enum.Enum):
    LOOP = enum.auto()
    HANDLER = enum.auto()
    STEP = enum.auto()
    POOL_ITEM = enum.auto()
    # A `threading.Thread` of the program.
    THREAD = enum.auto()


class Awaited(enum.Enum):
    RESPONSE = enum.auto()
    TIME = enum.auto()
    LOCK = enum.auto()


@dataclass(eq=False, slots=True)
class JobState:
    # That of its `start`.
    id: str | None
    # Whether the core can end a wait of the handler without any step ending first.
    awaits_core: Callable[[], bool] = lambda: False
    # The core's number for it.
    number: int | None = None
    # The HTTP streams for which its tasks wait.
    requests: int = 0
    stopped_at: float = math.inf
    has_ended: bool = False


# Stands for the program's top-level code, and for whatever that has started.
NO_JOB = JobState(None)

current_job: ContextVar[JobState] = ContextVar("quorate_job", default=NO_JOB)


@dataclass(eq=False, slots=True)
class ThreadState:
    role: Role
    run: Callable[[], object] = lambda: None
    # Only a step has one.
    leash: "Leash | None" = None
    job: JobState = field(default_factory=current_job.get)
    parent: "ThreadState | None" = None
    ident: int = field(default_factory=_idents.__next__)
    # The time at which it was queued, and then that at which it began to run.
    since: float = field(default_factory=time.monotonic)
    # The locks that it holds, for which a thread above it on the stack would wait in vain.
    locks: int = 0
    # Since when a thread below this one could have gone on.
    buries_since: float = math.inf
    # Since when it may hold a connection of a pool, or a lock in a server.
    connected_since: float = math.inf

    def use_connection(self) -> None:
        if self.connected_since == math.inf:
            self.connected_since = time.monotonic()


class Watching(Protocol):
    """An event loop, or the connections for which a thread waits."""

    watches: set[Any]


@dataclass(eq=False, slots=True)
class Wait:
    awaited: Awaited
    is_met: Callable[[], bool] = lambda: False
    deadline: float = math.inf
    # A WASI resource that ends the wait, and a loop of the waiting thread whose resources may.
    resource: Any = None
    loop: Watching | None = None
    # Whether only the node ends the wait, so that it is no deadlock.
    is_for_node: bool = False

    # The scheduler sets the rest.
    thread: ThreadState = field(init=False)
    job: JobState = field(init=False)
    began_at: float = field(default_factory=time.monotonic)
    is_resource_ready: bool = False
    idle_since: float = math.inf

    @property
    def is_over(self) -> bool:
        return self.is_resource_ready or self.is_met()

    def could_end(self, now: float) -> bool:
        return self.deadline <= now or self.is_over


def deadline_in(timeout: float | None) -> float:
    return math.inf if timeout is None else time.monotonic() + timeout
