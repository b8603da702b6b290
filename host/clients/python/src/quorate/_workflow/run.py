"""The workflow methods of one attempt: replays what the journal has, and records the rest."""

import json
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, NoReturn

from .._blobs import BlobUnavailable, in_task
from .._durations import Duration, invalid, milliseconds
from .._errors import Cancelled, ChildFailed, PermanentError, QuorateError, StepFailed
from .._task_fields import task_fields
from .._values import Payload, encode, from_inline, without_none
from . import dual, steps
from .journal import Addition, AttemptEnded, Journal
from .link import Json
from .waits import CANCEL, Waits

_INTERRUPTED = "$interrupted"
# The API's limit on a name.
_NAME_BYTES_MAX = 256

# The workflow and the name of the step whose function is running.
_step: ContextVar[tuple["Run", str] | None] = ContextVar("quorate_step", default=None)


@dataclass(frozen=True)
class ChildResult(Payload):
    """The result of the child task `id`, which was spawned as `name`."""

    name: str
    id: str


@dataclass(frozen=True, eq=False)
class Child:
    """A child task. Await it, or pass it to `job.all` or `job.first`."""

    name: str
    _run: "Run" = field(repr=False)

    def result(self) -> Any:
        """Waits for the `ChildResult`. Raises `ChildFailed` if the child ends without one."""
        return dual.perform(self._run.first([self]))

    def __await__(self) -> Generator[Any, None, ChildResult]:
        return self._run.first([self]).__await__()


class Run:
    """Any thread or task of the handler may call the methods. See `dual` for their form."""

    def __init__(self, journal: Journal, attempt: int) -> None:
        self._journal, self._lock, self._waits = journal, journal.lock, Waits(journal)
        self._is_replay = attempt > 1
        self._names: set[str] = set()
        # By branch, the failures that were raised to the handler, which may not have caught them.
        self._raised: dict[object, list[Addition]] = {}
        self._is_used = self._was_interrupted = self._has_ended = False
        self._deferral: BlobUnavailable | None = None

    def enter(self) -> None:
        """Marks the caller as the handler's main branch."""
        self._waits.root = dual.branch()
        in_task.set(True)

    def defer(self, outage: BlobUnavailable) -> NoReturn:
        """Unwinds the handler as a suspension does, so that it cannot take an outage for a failure.

        Whatever the handler then returns or raises, `finish` raises `outage`.
        """
        with self._lock:
            if not self._has_ended:
                self._has_ended = True
                self._deferral = outage
            self._waits.wake_all()
        raise AttemptEnded

    def release(self) -> None:
        """Reports that the lease has ended in the handler's child process."""
        self._journal.release()

    def close(self) -> None:
        self._journal.close()

    async def finish(self, *, succeeded: bool) -> None:
        """Records the steps that still run, and what is buffered, after the handler has ended."""
        self._has_ended = True
        if not self._is_used:
            return
        succeeded = succeeded and not self._deferral
        await self._waits.drain()
        # The handler's error says more than a failure to write.
        with suppress(*[] if succeeded else [PermanentError, QuorateError]):
            await self._waits.confirm_lease()
            if succeeded:
                self._keep_failures(list(self._raised))
            if self._journal.holds_up_steps:
                await self._journal.request(self._journal.flush)
        if self._deferral:
            raise self._deferral

    async def step(
        self,
        name: str,
        function: Callable[..., object],
        args: Sequence[object],
        retries: int,
        backoff: Duration,
    ) -> Any:
        with _permanent("step", name):
            pauses = steps.pauses(function, retries, backoff)
        with self._waits.operation():
            await self._begin(name)
            if entry := self._journal.entry(name, "step"):
                if "error" in entry:
                    raise StepFailed(name, entry["error"])
                return steps.decode(name, (await self._values([entry]))[0])
            if self._journal.holds_up_steps:
                await self._journal.request(self._journal.flush)
            self._interrupt([name])
            self._check()
            started, outer = time.monotonic(), _step.set((self, name))
            try:
                outcome = await steps.run(name, function, args, pauses, self._journal)
            finally:
                _step.reset(outer)
            fields: Json = {"took_ms": round((time.monotonic() - started) * 1000)}
            if isinstance(outcome, StepFailed):
                self._journal.check()
                if isinstance(outcome._original, BlobUnavailable):
                    self.defer(outcome._original)
                self._hand_over(Addition(name, "step", fields | {"error": outcome.message}))
                raise outcome
            self._journal.add(Addition(name, "step", fields, outcome), precedes_steps=False)
            await self._journal.request(self._journal.flush)
            return json.loads(outcome)

    def spawn(
        self,
        name: str,
        capability: str | Sequence[str],
        input: object,
        detached: bool,
        options: Mapping[str, Any],
    ) -> Child:
        with _permanent("child", name):
            data, content_type = encode(input)
            child = {"content_type": content_type} | task_fields(capability, options)
        with self._waits.operation():
            self._claim(name)
            self._keep_own_failures()
            if not self._journal.entry(name, "child"):
                fields = {"child": child, "detached": bool(detached)}
                self._journal.add(Addition(name, "child", fields, data))
        return Child(name, self)

    async def all(self, children: Iterable[Child], return_exceptions: bool) -> list[Any]:
        names = self._names_of(children)
        with self._waits.operation():
            await self._begin(None)
            entries = await self._wait(names, "child", needs_all=True)
            return await self._outcomes(entries, return_exceptions)

    async def first(self, children: Iterable[Child]) -> ChildResult:
        if not (names := self._names_of(children)):
            raise PermanentError("`first` needs at least one child")
        with self._waits.operation():
            await self._begin(None)
            entries = await self._wait(names, "child", needs_all=False)
            earliest = min(entries, key=lambda entry: entry["seq"])
            result: ChildResult = (await self._outcomes([earliest], False))[0]
            return result

    async def signal(self, name: str, timeout: Duration | None) -> Payload | None:
        with _permanent("signal", name):
            fields = without_none(signal=True, timeout_ms=milliseconds("timeout", timeout))
        with self._waits.operation():
            entry = await self._add_and_wait(Addition(name, "signal", fields))
            if entry.get("timed_out"):
                return None
            return Payload((await self._values([entry]))[0])

    async def sleep(self, name: str, duration: Duration) -> None:
        with _permanent("sleep", name):
            if (sleep_ms := milliseconds("duration", duration)) is None:
                raise invalid("duration", "a number of seconds or a timedelta", duration)
        with self._waits.operation():
            await self._add_and_wait(Addition(name, "sleep", {"sleep_ms": sleep_ms}))

    async def result(self, name: str) -> Payload:
        with self._waits.operation():
            self._claim(None)
            if not self._journal.is_loaded:
                await self._journal.request(self._journal.read)
            entry = self._journal.entry(name, "dependency")
            if not (entry and "value" in entry):
                raise PermanentError(
                    f"the task has no completed dependency {name!r}; list it in the task's `after`"
                )
            return Payload((await self._values([entry]))[0])

    async def _values(self, entries: list[Json]) -> list[bytes]:
        try:
            return await self._journal.values(entries)
        except BlobUnavailable as outage:
            self.defer(outage)

    def _check(self) -> None:
        self._journal.check()
        if self._has_ended:
            raise AttemptEnded

    def _claim(self, name: str | None) -> None:
        self._check()
        if (step := _step.get()) and step[0] is self:
            raise PermanentError(
                f"the step {step[1]!r} calls a workflow method, which a replay would skip;"
                " call it in the handler"
            )
        with self._lock:
            self._is_used = True
            if name in self._names:
                raise PermanentError(
                    f"the name {name!r} is used twice in one attempt; in a loop, add the index"
                )
            if name is not None:
                self._names.add(name)

    async def _begin(self, name: str | None) -> None:
        self._claim(name)
        self._keep_own_failures()
        if self._raised and dual.running_loop():
            # Another task's failure may be on its way out of the handler.
            raised = list(self._raised)
            await dual.let_others_run()
            self._check()
            self._keep_failures(raised)
        await self._waits.confirm_lease()
        if self._is_replay and not self._journal.is_loaded:
            await self._journal.request(self._journal.read)

    def _hand_over(self, failure: Addition) -> None:
        with self._lock:
            self._raised.setdefault(dual.branch(), []).append(failure)

    def _keep_own_failures(self) -> None:
        """A branch that goes on has caught its failures, and the main branch those of all."""
        if self._raised:
            with self._lock:
                branch = dual.branch()
                self._keep_failures(list(self._raised) if branch is self._waits.root else [branch])

    def _keep_failures(self, branches: list[object]) -> None:
        with self._lock:
            for branch in branches:
                for failure in self._raised.pop(branch, []):
                    self._journal.add(failure)

    def _names_of(self, children: Iterable[Child]) -> list[str]:
        listed = list(children) if isinstance(children, Iterable) else [None]
        names = [one.name for one in listed if isinstance(one, Child) and one._run is self]
        if len(names) < len(listed):
            raise PermanentError(f"expected a list of this job's children, not {children!r:.80}")
        return names

    async def _add_and_wait(self, addition: Addition) -> Json:
        await self._begin(addition.name)
        if not self._journal.entry(addition.name, addition.kind):
            self._interrupt([addition.name])
            self._journal.add(addition)
        return (await self._wait([addition.name], addition.kind, needs_all=True))[0]

    async def _wait(self, names: list[str], kind: str, *, needs_all: bool) -> list[Json]:
        """Returns the settled entries among `names`, in that order."""
        while True:
            with self._lock:
                self._check()
                entries = (self._journal.entry(name, kind) for name in names)
                settled = {one["name"]: one for one in entries if one and "settled" in one}
                if cancel := self._journal.entry(CANCEL, "cancel"):
                    early = {name for name, one in settled.items() if one["seq"] < cancel["seq"]}
                    if needs_all or not early:
                        self._interrupt([name for name in names if name not in early])
                pending = [name for name in names if name not in settled]
                if not pending or (settled and not needs_all):
                    return [settled[name] for name in names if name in settled]
                wait = self._waits.park(pending, needs_all)
            await self._waits.until_woken(wait)

    def _interrupt(self, unmet: list[str]) -> None:
        """Raises `Cancelled` if a graceful cancel applies here.

        `unmet` has a new step's name, or the names that kept a wait from being met before the
        cancel. The first of them identifies the place for later attempts.
        """
        with self._lock:
            if self._was_interrupted or not (unmet and self._journal.entry(CANCEL, "cancel")):
                return
            if recorded := self._journal.entry(_INTERRUPTED, "step"):
                if json.loads(from_inline(recorded["value"])) not in unmet:
                    return
            else:
                self._journal.add(Addition(_INTERRUPTED, "step", {}, json.dumps(unmet[0]).encode()))
            self._was_interrupted = True
        raise Cancelled(f"the task was cancelled at {unmet[0]!r}")

    async def _outcomes(self, entries: list[Json], return_exceptions: bool) -> list[Any]:
        failures = {
            entry["name"]: ChildFailed(entry["name"], entry["task"], entry["error"])
            for entry in entries
            if "error" in entry
        }
        values = await self._values(entries) if return_exceptions or not failures else []
        for name in failures:
            self._hand_over(Addition(name, "handled", {}))
        if failures and not return_exceptions:
            raise next(iter(failures.values()))
        return [
            failures.get(entry["name"]) or ChildResult(value, entry["name"], entry["task"])
            for entry, value in zip(entries, values, strict=True)
        ]


@contextmanager
def _permanent(kind: str, name: str) -> Iterator[None]:
    """Checks a name, and makes bad arguments permanent: the next attempt would repeat them."""
    try:
        if not (isinstance(name, str) and 0 < len(name.encode()) <= _NAME_BYTES_MAX):
            raise invalid("name", f"a string of 1 to {_NAME_BYTES_MAX} bytes", name)
        if name.startswith("$"):
            raise invalid("name", "a string that does not start with `$`", name)
        yield
    except (QuorateError, TypeError, ValueError) as error:
        raise PermanentError(f"the {kind} {name!r:.80} is invalid: {error}") from None
