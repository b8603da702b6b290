"""A handler's argument, and the exception with which it postpones its job."""

import threading
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Unpack

from ._durations import Duration, invalid, number, seconds
from ._errors import PermanentError
from ._task_fields import SubmitOptions
from ._values import LABEL_FAIRNESS_KEY, Payload, clip
from ._workflow.dual import perform

if TYPE_CHECKING:
    from ._workflow.run import Child, Run

_NOTE_BYTES_MAX = 256
_DELAY_MAX = 30 * 24 * 3600


@dataclass(frozen=True)
class Job(Payload):
    """A handler's argument: the input of a task, call or broadcast, and facts about the attempt.

    `token` is a task's fencing token, and `None` for a call. `swarm` is set for a broadcast.

    `step`, `spawn`, `all`, `first`, `signal`, `sleep` and `result` make a task a workflow. Await them
    in an `async` handler, except `spawn`; in any other handler they block. A task that has to wait
    is suspended: its handler is cancelled, and later starts again from the top, where the methods
    return what the journal has under their `name`. Each name may be used once in an attempt.
    """

    id: str
    capability: str
    content_type: str
    attempt: int
    traceparent: str | None
    token: int | None = None
    labels: dict[str, str] = field(default_factory=dict)
    swarm: str | None = None
    _cancelled: threading.Event = field(default_factory=threading.Event, repr=False)
    # Takes parts per million and a note.
    _report: Callable[[int, str], None] | None = field(default=None, repr=False, compare=False)
    _run: "Run | None" = field(default=None, repr=False, compare=False)
    _fairness_key: str | None = field(default=None, repr=False)

    @property
    def fairness_key(self) -> str | None:
        """The task's fairness key, which its children inherit. A call has none."""
        return self._fairness_key or self.labels.get(LABEL_FAIRNESS_KEY) or None

    @property
    def cancelled(self) -> bool:
        """Whether the outcome is no longer wanted. A long blocking handler should check this."""
        return self._cancelled.is_set()

    def wait_cancelled(self, timeout: Duration | None = None) -> bool:
        """Blocks until the job is cancelled or `timeout` passes. Returns `cancelled`."""
        if timeout is None:
            return self._cancelled.wait()
        return self._cancelled.wait(min(seconds("timeout", timeout), threading.TIMEOUT_MAX))

    def progress(self, done: float, note: str = "") -> None:
        """Reports a task's progress: `done` from 0 to 1, and a note of up to 256 bytes.

        Returns at once, on any thread, and never fails for the network. The worker sends the
        latest value in the background, at most five times a second. A call ignores it.
        """
        if not 0 <= number(done) <= 1:
            raise invalid("done", "a number from 0 to 1", done)
        if not isinstance(note, str):
            raise invalid("note", "a string", note)
        if self._report:
            self._report(round(number(done) * 1_000_000), clip(note, _NOTE_BYTES_MAX))

    def step(
        self,
        name: str,
        function: Callable[..., object],
        /,
        *args: object,
        retries: int = 0,
        backoff: Duration = 1,
    ) -> Any:
        """Calls `function(*args)` and records its result, unless the journal already has it.

        Returns the result as decoded from JSON. After an exception, the function is called up to
        `retries` more times, with a pause that doubles from `backoff`; then `StepFailed` is raised.
        The function may be `async`. An `async` handler runs any other function on a thread.
        """
        return perform(self._workflow("step").step(name, function, args, retries, backoff))

    def key(self, name: str) -> str:
        """Returns an idempotency key for the step `name`, which is the same in every attempt."""
        self._workflow("key")
        # The trace id tells this task from one with the same id in another cluster.
        trace = self.traceparent.split("-")[1] if self.traceparent else "0"
        return f"{trace}-{self.id}/{name}"

    def spawn(
        self,
        name: str,
        capability: str | Sequence[str],
        input: object = None,
        *,
        detached: bool = False,
        **options: Unpack[SubmitOptions],
    ) -> "Child":
        """Adds a child task, with the options of `submit` except `key`, and returns at once.

        The child is created before the next step, at the next wait, or when the handler ends. It
        is cancelled when this task ends, unless it is `detached`.
        """
        return self._workflow("spawn").spawn(name, capability, input, detached, options)

    def all(self, children: Iterable["Child"], *, return_exceptions: bool = False) -> Any:
        """Waits until all children have ended, and returns a `ChildResult` for each, in order.

        Raises the first `ChildFailed` in that order. With `return_exceptions`, the list has each
        failure in place of a result.
        """
        return perform(self._workflow("all").all(children, return_exceptions))

    def first(self, children: Iterable["Child"]) -> Any:
        """Returns the `ChildResult` of the child that ends first, or raises its `ChildFailed`."""
        return perform(self._workflow("first").first(children))

    def signal(self, name: str, timeout: Duration | None = None) -> Any:
        """Waits for a signal, and returns its `Payload`, or `None` if `timeout` passes first."""
        return perform(self._workflow("signal").signal(name, timeout))

    def sleep(self, name: str, duration: Duration) -> Any:
        """Waits until `duration` has passed since an attempt first got here."""
        return perform(self._workflow("sleep").sleep(name, duration))

    def result(self, name: str) -> Any:
        """Returns the `Payload` of a task that this one was submitted `after`, in a graph."""
        return perform(self._workflow("result").result(name))

    def _workflow(self, method: str) -> "Run":
        if self._run is None:
            raise PermanentError(
                f"`job.{method}` needs a task's journal, and a call has none; use `submit`"
            )
        return self._run


class RetryLater(Exception):
    """Raise this in a handler to run the job again after `delay`, which may be up to 30 days.

    The slot is freed, no attempt is used up, and the worker is not blamed. The deadline of the
    task or call still applies. Below feature level 18, the attempt fails like any other.
    """

    def __init__(self, delay: Duration, reason: str = "") -> None:
        super().__init__(delay, reason)
        self.delay = seconds("delay", delay)
        self.reason = str(reason)
        if not 0 <= self.delay <= _DELAY_MAX:
            raise invalid("delay", "from 0 to 30 days", delay)

    def __str__(self) -> str:
        return f"retry in {self.delay:g} s" + (f": {self.reason}" if self.reason else "")


Handler = Callable[[Job], object]
