"""A handler's argument."""

import threading
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, TypeVar, Unpack, overload

from ._durations import Duration, invalid, limit, number
from ._errors import PermanentError
from ._task_fields import SubmitOptions
from ._typed import Mismatch, decoder
from ._values import Payload, clip, compact_json
from ._workflow import arguments, code
from ._workflow.dual import perform
from ._workflow.operations import Operation
from ._workflow.results import Child, Handle
from ._workflow.state import SessionState

if TYPE_CHECKING:
    from ._execution import Execution
    from ._workflow.run import Run

T = TypeVar("T")

_NOTE_BYTES_MAX = 256


class _Default(int):
    """The `retries` of a step that does not set them, which the handler's `step_retries` replace."""


_RETRIES = _Default(0)


@dataclass(frozen=True)
class Job(Payload):
    """A handler's argument: the input of a task, call or broadcast, and facts about the attempt.

    `token` is a task's fencing token, and `None` for a call. `swarm` is set for a broadcast.

    `step`, `spawn`, `all`, `first`, `signal`, `sleep`, `patched` and `result` make a task a workflow.
    Await them in an `async` handler, except `spawn`; in any other handler they block. A task that
    has to wait is suspended: its handler is cancelled, and later starts again from the top, where
    the methods return what the journal has under their `name`, in the order of the first run. Each
    name may be used once in an attempt.
    """

    id: str
    capability: str
    content_type: str
    attempt: int
    traceparent: str | None
    token: int | None = None
    labels: dict[str, str] = field(default_factory=dict)
    swarm: str | None = None
    _execution: "Execution | None" = field(default=None, repr=False, compare=False)
    _run: "Run | None" = field(default=None, repr=False, compare=False)
    _fairness_key: str | None = field(default=None, repr=False)

    @property
    def fairness_key(self) -> str | None:
        """The task's fairness key, which its children inherit. A call has none."""
        return self._fairness_key

    @property
    def session(self) -> str | None:
        """For a turn, the name of its session."""
        turn = self._run.turn if self._run else None
        return turn.session.name if turn else None

    @property
    def state(self) -> SessionState:
        """The state of a turn's session."""
        if not (self._run and self._run.state):
            raise PermanentError(
                "only a session's turn has `job.state`; send it with `client.session(...).send`"
            )
        return self._run.state

    @property
    def cancelled(self) -> bool:
        """Whether the outcome is no longer wanted. A long blocking handler should check this."""
        return bool(self._execution and self._execution.is_cancelled())

    @property
    def cancelling(self) -> bool:
        """Whether a cancel or a stop has interrupted the handler, so that it is compensating."""
        return bool(self._run and self._run.is_cancelling)

    @overload
    def parse(self, type: type[T], /) -> T: ...

    @overload
    def parse(self, type: object, /) -> Any: ...

    def parse(self, type: object, /) -> Any:
        """The input as a dataclass, a pydantic model or another type that JSON can describe.

        Raises a `PermanentError` that names the field if the input does not fit.
        """
        decode = decoder(type)
        try:
            return decode(self.json())
        except Mismatch as error:
            raise PermanentError._of_input(f"the input is invalid: {error}") from None
        except (ValueError, RecursionError) as error:
            raise PermanentError._of_input(f"the input is not JSON: {error}") from None

    def wait_cancelled(self, timeout: Duration | None = None) -> bool:
        """Blocks until the job is cancelled or `timeout` passes. Returns `cancelled`."""
        wait = limit("timeout", timeout)
        if self._execution:
            return self._execution.wait_cancelled(wait)

        # A test has made this job, and nothing can cancel it.
        return threading.Event().wait(min(wait, threading.TIMEOUT_MAX))

    def progress(self, done: float, note: str = "") -> None:
        """Reports a task's progress: `done` from 0 to 1, and a note of up to 256 bytes.

        Returns at once, on any thread, and never fails for the network. The worker sends the
        latest value in the background, at most five times a second. A call ignores it.
        """
        if not 0 <= number(done) <= 1:
            raise invalid("done", "a number from 0 to 1", done)
        if not isinstance(note, str):
            raise invalid("note", "a string", note)
        if self._execution:
            self._execution.report(round(number(done) * 1_000_000), clip(note, _NOTE_BYTES_MAX))

    def emit(self, value: object) -> None:
        """Adds a JSON value of up to 64 KiB to the task's events. Returns at once.

        A step's events, up to 1 MiB, are stored with its result, and dropped if its try fails.
        Outside steps, every attempt must emit the same events, and readers get each of them once.
        Start a thread that emits with `asyncio.to_thread` or `contextvars.copy_context().run`.

        On a thread without the handler's or a step's context, this raises `PermanentError`.
        """
        run = self._workflow("emit")
        try:
            data = compact_json(value)
        except (TypeError, ValueError, RecursionError) as error:
            raise PermanentError(f"the event is invalid: {error}") from None
        run.emit(data)

    def step(
        self,
        name: str,
        function: Callable[..., object],
        /,
        *args: object,
        retries: int = _RETRIES,
        backoff: Duration = 1,
        timeout: Duration | None = None,
        returns: object = None,
        interruptible: bool = False,
        once: bool = False,
    ) -> Any:
        """Calls `function(*args)` and records its result, unless the journal already has it.

        Returns an equal copy of the result in every attempt, except that a tuple may become a list.
        `returns` checks the result, and converts it to that type. After an exception or the
        `timeout`, the function is called up to `retries` more times, with a pause that doubles from
        `backoff`; then `StepFailed` is raised. The function may be `async`. An `async` handler runs
        any other function on a thread, which a timeout cannot stop.

        A stop or a cancel aborts an `interruptible` step at once, and lets any other step
        finish. The events that it has emitted stay, and are in the `events` of `Cancelled`. A plain
        function runs on a thread of its own, which is then left behind.

        With `once`, the function is called at most once. Any end other than a result or its own
        `PermanentError` pauses the run, until an operator runs the step again or supplies its result.
        """
        run = self._workflow("step")
        retries = run.step_retries if retries is _RETRIES and not once else retries
        options = retries, backoff, timeout, returns, interruptible, once
        return run.call(partial(arguments.step, name, function, args, *options))

    def run_code(
        self,
        name: str,
        source: str,
        *,
        language: Literal["python", "javascript"],
        tools: Mapping[str, Callable[..., object]] | None = None,
        approve: Collection[str] = (),
        once: Collection[str] = (),
        retries: int = _RETRIES,
        backoff: Duration = 1,
        timeout: Duration | None = None,
    ) -> Any:
        """Runs code that is not trusted, such as a model's, and returns a `CodeResult`.

        The code runs in a sandbox, where each of the `tools` is a global `async` function. Arguments
        and results are JSON. An error in the code, or a limit, is a part of the result. The namespace
        needs `quorate agent install-runner`.

        Each call of a tool is a step with these `retries`, `backoff` and `timeout`, or a step that
        runs at most once if the tool is in `once`. The default is three retries, or the handler's
        `step_retries` if that is more. A failed call raises `ToolError` in the code, which has the
        message of a `PermanentError`, and hides that of any other exception.

        A call of a tool in `approve` waits for a signal of its own, which only `True` approves. An
        event of the type `approval` has the `signal`, the `tool`, its `args` and its `keywords`.
        """
        run = self._workflow("run_code")
        functions = {} if tools is None else tools
        if retries is _RETRIES:
            retries = max(run.step_retries, code.TOOL_RETRIES)

        first = partial(arguments.code, name, source, language, functions, approve, once)
        return perform(code.run_code(run, first, code.Tools(functions, retries, backoff, timeout)))

    @property
    def start(self) -> "Starter":
        """`step`, `signal` and `sleep` in a form that does not wait, for `all` and `first`."""
        return Starter(self._workflow("start"))

    def patched(self, name: str) -> Any:
        """Tells whether to run code that is newer than the task.

        It is false in the part of the run that older code has already been through, and true from
        there on. Every replay gets the same answers, also in a loop.
        """
        return self._workflow("patched").call(partial(arguments.patch, name))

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
    ) -> Child:
        """Adds a child task, with the options of `submit` except `key`, and returns at once.

        The child is created before the next step, at the next wait, or when the handler ends. Unless
        it is `detached`, this task completes only after a child that nobody has awaited, and cancels
        any other child when it ends.
        """
        run = self._workflow("spawn")
        child = arguments.child(name, capability, input, detached, options)
        run.start(child)
        return Child(name, run, child)

    def send(
        self,
        name: str,
        capability: str,
        session: str,
        message: object = None,
        **options: Unpack[SubmitOptions],
    ) -> Any:
        """Sends a message to a session exactly once, with the options of `submit` except `key`.

        Await it like a step. It waits until the message is recorded, and not for its turn.
        """
        return self._workflow("send").call(
            partial(arguments.send, name, capability, session, message, options)
        )

    def all(self, children: Iterable[object], *, return_exceptions: bool = False) -> Any:
        """Waits for all of these children, steps, signals and sleeps, and returns their results.

        Raises the first `ChildFailed` or `StepFailed` in the order of the list. With
        `return_exceptions`, the list has each failure in place of a result. If a step fails and the
        task then suspends for the others, the failure is recorded, and the step is not repeated.
        """
        return perform(self._workflow("all").all(children, return_exceptions))

    def first(self, children: Iterable[object]) -> Any:
        """Waits for the first of these children, steps, signals and sleeps. The others go on.

        Returns a `ChildResult` or a `Winner`, each of which has `name` and `value`. Raises the
        failure of a child or step that ends first. A step that loses is tried again only if the
        handler waits for it again.
        """
        return perform(self._workflow("first").first(children))

    def signal(self, name: str, timeout: Duration | None = None) -> Any:
        """Waits for a signal, and returns its `Payload`, or `None` if `timeout` passes first."""
        return self._workflow("signal").call(partial(arguments.signal, name, timeout))

    def sleep(self, name: str, duration: Duration) -> Any:
        """Waits until `duration` has passed since an attempt first got here."""
        return self._workflow("sleep").call(partial(arguments.sleep, name, duration))

    def result(self, name: str) -> Any:
        """Returns the `Payload` of a task that this one was submitted `after`, in a graph."""
        return self._workflow("result").call(partial(arguments.dependency, name))

    def _workflow(self, method: str) -> "Run":
        if self._run is None:
            raise PermanentError(
                f"`job.{method}` needs a task's journal, and a call has none; use `submit`"
            )
        return self._run


class Starter:
    """Each method is like that of the job, but returns a handle. It begins at the job's next wait.

    A handler that returns without having waited for a step does so then, and fails if the step has.
    """

    def __init__(self, run: "Run") -> None:
        self._run = run

    def step(
        self,
        name: str,
        function: Callable[..., object],
        /,
        *args: object,
        retries: int = _RETRIES,
        backoff: Duration = 1,
        timeout: Duration | None = None,
        returns: object = None,
        interruptible: bool = False,
        once: bool = False,
    ) -> Handle:
        retries = self._run.step_retries if retries is _RETRIES and not once else retries
        options = retries, backoff, timeout, returns, interruptible, once
        return self._handle(arguments.step(name, function, args, *options))

    def signal(self, name: str, timeout: Duration | None = None) -> Handle:
        return self._handle(arguments.signal(name, timeout))

    def sleep(self, name: str, duration: Duration) -> Handle:
        return self._handle(arguments.sleep(name, duration))

    def _handle(self, operation: Operation) -> Handle:
        self._run.start(operation)
        return Handle(operation.name, self._run, operation)


Handler = Callable[[Job], object]
