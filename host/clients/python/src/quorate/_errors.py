"""The library's exceptions."""

import asyncio
import json
from functools import cached_property
from typing import Any, Self


class QuorateError(Exception):
    """A failed request. `kind` is the API's problem kind, such as `invalid` or `forbidden`."""

    # Whether the token or the CA that has failed is being replaced.
    _awaits_credentials = False

    def __init__(
        self, detail: str, kind: str = "", status: int | None = None, trace: str | None = None
    ) -> None:
        super().__init__(detail)
        self.kind = kind
        self.status = status
        self.trace = trace
        self.retry_after = 0.0

    @cached_property
    def code(self) -> str:
        """The API's stable code, which refines `kind`. It is `kind` if the node has sent none."""
        return self.kind

    @property
    def transient(self) -> bool:
        """Whether the same request may succeed later or at another node."""
        return self.kind in ("unavailable", "timeout", "busy") or self._awaits_credentials


class NotFoundError(QuorateError):
    """The resource does not exist."""


class ConflictError(QuorateError):
    """A condition is false, a lease has ended or an idempotency key was reused."""


class LockLostError(ConflictError):
    """A block has ended whose lock was lost, so another holder may have run beside it."""


class OutputRestartedError(QuorateError):
    """A new attempt has started the output over, so the chunks that were read no longer count."""


class UnavailableError(QuorateError):
    """No node could serve the request. A write may or may not have been applied."""


class TimedOutError(QuorateError, TimeoutError):
    """The time limit passed. A write may or may not have been applied."""


class TaskFailedError(QuorateError):
    """The awaited task ended without a result. `kind` is `dead-letter` or `cancelled`."""


class SubmitManyError(QuorateError):
    """`submit_many` stopped early. `kind` is that of the error that stopped it.

    `ids` has an item for each input: its task's id, or `None` if it is not known to be accepted.
    To submit the rest and nothing twice, repeat `submit_many` with the same inputs and options,
    and with this `key`.
    """

    def __init__(
        self, detail: str, kind: str = "", status: int | None = None, trace: str | None = None
    ) -> None:
        super().__init__(detail, kind, status, trace)
        self.ids: list[str | None] = []
        self.key = ""

    @classmethod
    def _after(cls, cause: QuorateError, ids: list[str | None], key: str) -> Self:
        accepted = f"{len(ids) - ids.count(None)} of {len(ids)} tasks were accepted (see `ids`)"
        advice = f"to submit only the rest, repeat the same inputs and options with key={key!r}"
        detail = f"{accepted}; {advice}: {cause}"
        error = cls(detail, cause.kind, cause.status, cause.trace)
        error.ids, error.key, error.retry_after = ids, key, cause.retry_after
        error.code = cause.code
        return error


class PermanentError(Exception):
    """Raise this in a handler to fail the task or call without another attempt."""

    # Whether it also ends a run that pauses on failure. If `None`, that depends on who raised it.
    _ends_run: bool | None = None
    # Whether it says that the task's input does not decode.
    _is_about_input = False

    @classmethod
    def _of_input(cls, message: str) -> Self:
        error = cls(message)
        error._is_about_input = True
        return error


class StepFailed(Exception):
    """The step `name` has failed, after its own retries. `message` describes the error.

    If the handler catches this and goes on, the failure is recorded, and later attempts raise it
    again. Its `__cause__` is then a copy with the same class, message and JSON fields. Otherwise
    the attempt fails as it would have for the cause, and the next attempt runs the step again.
    """

    def __init__(self, name: str, message: str) -> None:
        super().__init__(name, message)
        self.name = name
        self.message = message
        # The function's error or its copy. Unlike `__cause__`, no `raise ... from` replaces it.
        self._cause: BaseException | None = None

    @classmethod
    def _of(cls, name: str, message: str, cause: BaseException | None) -> Self:
        error = cls(name, message)
        error.__cause__ = error._cause = cause
        return error

    def __str__(self) -> str:
        return f"the step {self.name!r} failed: {self.message}"


class ChildFailed(PermanentError):
    """The child task `id`, which was spawned as `name`, is a dead letter or was cancelled.

    `id` is empty if a graceful cancel kept the child from being created.
    """

    def __init__(self, name: str, id: str, error: str) -> None:
        super().__init__(name, id, error)
        self.name = name
        self.id = id
        self.error = error

    @classmethod
    def _of(cls, name: str, id: str, error: str, *, is_permanent: bool) -> Self:
        failure = cls(name, id, error)
        failure._ends_run = is_permanent
        return failure

    def __str__(self) -> str:
        summary = self.error.partition("\n")[0]
        task = f" (task {self.id})" if self.id else ""
        return f"the child {self.name!r}{task} failed: {summary}"


class Cancelled(BaseException):
    """The task was stopped or cancelled. Catch this to compensate.

    Raise it again to end the task as `cancelled`, or return a result to complete it. Like
    `asyncio.CancelledError`, it passes `except Exception`.

    `events` has what the aborted interruptible steps of this wait had emitted. `in_doubt` has the
    sorted names of the steps that have no result, but may have had their effect. Every replay gets
    the same lists.
    """

    def __init__(self, *args: object) -> None:
        super().__init__(*args)
        self.events: list[Any] = []
        self.in_doubt: list[str] = []


class AttemptEnded(asyncio.CancelledError):
    """Unwinds a handler whose task has suspended, is being deferred, or has lost its lease."""


_CLASSES = {
    "not-found": NotFoundError,
    "conflict": ConflictError,
    "unavailable": UnavailableError,
    "timeout": TimedOutError,
}
_PROBLEM = "urn:quorate:problem:"

# What parsing raises when a body is not JSON, or not of the expected shape.
MALFORMED = (ValueError, LookupError, TypeError, AttributeError, RecursionError)


def from_response(status: int, body: bytes) -> QuorateError:
    """Only a node's own problem document can be final. Anything else may come from a proxy."""
    try:
        return from_problem(json.loads(body))
    except MALFORMED:
        return foreign(status, body)


def foreign(status: int, body: bytes) -> QuorateError:
    start = body[:200].decode(errors="replace")
    advice = "check the URL and any proxy"
    if status == 413:
        advice = "raise the proxy's limit on requests (client_max_body_size in nginx)"
    detail = f"HTTP {status} is not a Quorate node's answer; {advice}: {start!r}"
    return UnavailableError(detail, "unavailable", status)


def from_problem(problem: dict[str, Any]) -> QuorateError:
    if not (problem["type"].startswith(_PROBLEM) and isinstance(problem["status"], int)):
        raise ValueError("not one of Quorate's problem documents")
    kind = problem["type"].removeprefix(_PROBLEM)
    detail = problem["detail"] or ""
    advice = problem.get("next")
    # The detail of a full table ends with its advice.
    if advice and not detail.endswith(f"; {advice}"):
        detail = "; ".join(filter(None, [detail, advice]))

    error = _CLASSES.get(kind, QuorateError)(detail, kind, problem["status"], problem.get("trace"))
    error.retry_after = (problem.get("retry_after_ms") or 0) / 1000
    if isinstance(code := problem.get("code"), str):
        error.code = code
    return error
