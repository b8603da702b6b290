"""What a handler has asked for, and the branches that wait for it."""

import asyncio
import contextvars
import enum
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import partial

from .. import _loops
from .._errors import StepFailed
from .._stored.results import ResultCodec
from .._values import from_inline
from . import causes, dual
from .journal import Addition
from .link import Json

# The place of an outcome in the order of delivery. An entry has `(seq, 0, 0)`. A step's failure is
# recorded late, so it has the `seq` that preceded it, 1, and a number that breaks ties.
Position = tuple[int, int, int]
# The position of an outcome that depends on no entry.
AT_ONCE: Position = 0, 0, 0


class State(enum.Enum):
    # The journal lacks the entry, and nothing has been done about that.
    NEW = enum.auto()
    RUNNING = enum.auto()
    # A step waits for the timer of its next try.
    BACKING_OFF = enum.auto()
    # Only a change of the journal can settle it.
    PENDING = enum.auto()
    SETTLED = enum.auto()


@dataclass(slots=True)
class StepPlan:
    """Durations are in seconds."""

    function: Callable[..., object]
    args: Sequence[object]
    retries: int
    backoff: float
    timeout: float | None
    codec: ResultCodec
    is_interruptible: bool = False


@dataclass(eq=False, slots=True)
class Operation:
    """`kind` is that of an entry, `patch`, or `read` for a read or a save of the session's state.

    A step has a `plan`. A wait or a sent message has an `addition`.
    """

    name: str
    kind: str
    addition: Addition | None = None
    plan: StepPlan | None = None
    # The request that a read needs before it is delivered.
    fetch: Callable[[], Awaitable[None]] | None = None
    state: State = State.NEW
    is_claimed: bool = False
    # Whether it begins even if no branch waits for it.
    is_eager: bool = False
    # Whether any branch has waited for it.
    was_awaited: bool = False
    # Whether any branch has got its outcome.
    was_delivered: bool = False
    # Whether a graceful cancel had interrupted the handler when it was asked for.
    is_compensation: bool = False
    # The branch that has claimed it, with that branch's loop and, for a step, its context.
    branch: object = None
    loop: asyncio.AbstractEventLoop | None = None
    context: contextvars.Context | None = None
    waits: dict["Wait", None] = field(default_factory=dict)
    # The note that something outside the journal began it, which is written with its entry.
    mark: Addition | None = None
    # For a sleep or a timeout, the latest time at which it is due, by `time.monotonic`.
    due: float | None = None
    # A step's failed tries, in all attempts, and the note that its next try waits for.
    tries: int = 0
    backoff: str | None = None
    # A step's failed tries in this attempt, and the error of the last one.
    failed_tries: int = 0
    last_error: str = ""
    # The failed tries that a note has reported.
    noted_tries: int = 0
    # Whether this attempt has called the step's function, or has created the entry.
    has_begun: bool = False
    # Whether an earlier attempt may have called the step's function.
    may_have_run: bool = False

    position: Position = AT_ONCE
    entry: Json = field(default_factory=dict)
    # An outcome that is not in the journal.
    error: BaseException | None = None
    # Records the failure, if the handler goes on after it.
    failure: Addition | None = None

    @property
    def is_wanted(self) -> bool:
        return self.is_eager or bool(self.waits)

    @property
    def is_send(self) -> bool:
        return self.kind == "step" and self.plan is None

    @property
    def is_attached_child(self) -> bool:
        return self.kind == "child" and not (self.addition and self.addition.fields["detached"])

    @property
    def has_failed(self) -> bool:
        return self.error is not None or "error" in self.entry

    @property
    def inline_value(self) -> bytes | None:
        """The value of a successful outcome, if no request is needed to get it."""
        payload = self.entry.get("value")
        if payload is None or "blob" in payload or self.has_failed:
            return None
        return from_inline(payload)

    def start_timer(self, milliseconds: float | None) -> None:
        self.due = None if milliseconds is None else time.monotonic() + milliseconds / 1000

    def take_entry(self, entry: Json) -> None:
        self.entry = entry
        self.position = entry["seq"], 0, 0
        if "error" not in entry:
            return
        if self.kind != "step":
            self.failure = Addition(self.name, "handled", {})
            return

        value = entry.get("value", {"blob": ""})
        facts = {} if "blob" in value else causes.parse(from_inline(value))
        if isinstance(after := facts.get("after"), int):
            self.position = after, 1, entry["seq"]
        self.error = StepFailed._recorded(self.name, entry["error"], causes.restore(facts))


@dataclass(eq=False, slots=True)
class Wait:
    """One branch's wait for all of its operations, or for the first of them."""

    operations: list[Operation]
    needs_all: bool = True
    # Whether the branch gets the other values beside a failure.
    takes_failures: bool = False
    branch: object = field(default_factory=dual.branch)
    loop: asyncio.AbstractEventLoop | None = field(default_factory=dual.running_loop)
    pending: dict[Operation, None] = field(default_factory=dict)
    # The operations whose outcomes the branch gets, once the wait is met, and their values.
    met: list[Operation] | None = None
    values: list[bytes] | None = None
    is_over: bool = False
    error: BaseException | None = None
    # A step that the waiting thread is to run itself.
    to_run: Operation | None = None
    woken: asyncio.Future[None] | Future[None] | None = None

    def wake(self) -> None:
        woken = self.woken
        self.woken = None
        if woken is None:
            return

        if self.loop and self.loop is not dual.running_loop():
            _loops.post(self.loop, partial(_resolve, woken))
        else:
            _resolve(woken)


def _resolve(woken: asyncio.Future[None] | Future[None]) -> None:
    if not woken.done():
        woken.set_result(None)
