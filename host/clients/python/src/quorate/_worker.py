"""The worker's public face: its settings, its handlers and its signals."""

import inspect
import os
import secrets
import socket
import threading
import unicodedata
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Any, TypeVar, overload

from . import _code_version, _config, _host, _loops, _native, _reloads, _signals
from ._durations import Duration, invalid, limit, seconds
from ._errors import QuorateError
from ._execution import Execution, OnFailure, Served, core_settings
from ._job import Handler
from ._layer import Layer, Receiver
from ._link import Json
from ._messages import SessionHandler, task_handler
from ._metrics import Metrics, MetricsCallback, MetricsSource
from ._routing import worker_fields
from ._serving import Service
from ._values import without_none
from ._workflow.dual import running_loop

H = TypeVar("H", bound=Handler)
S = TypeVar("S", bound=SessionHandler)

# The API's limit on a version.
_VERSION_BYTES_MAX = 128
# In seconds.
_DRAIN_TIMEOUT = 600


class Worker:
    """An agent that serves tasks, calls and broadcasts with the functions that `task` decorates."""

    def __init__(
        self,
        name: str | None = None,
        *,
        version: str | None = None,
        on_failure: OnFailure | None = None,
        concurrency: int = 1,
        queues: Sequence[str] = (),
        swarms: Sequence[str] = (),
        calls: bool = True,
        standby_for: str | None = None,
        labels: Mapping[str, str] | None = None,
        weight: int | None = None,
        metrics: MetricsCallback | None = None,
        drain_timeout: Duration = _DRAIN_TIMEOUT,
        url: str | Sequence[str] | None = None,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        ca_cert: str | os.PathLike[str] | None = None,
        namespace: str | None = None,
    ) -> None:
        """Runs up to `concurrency` tasks, and as many calls. Each process needs its own `name`.

        `version` names the worker's code, and defaults to a hash of the application's modules. A run
        stays with its version while a worker has it, and paused runs are tried again when another
        version comes up. `on_failure` is the default of the handlers; see `task`.

        A worker stops when a newer one registers with its name, or when its module is evaluated
        again and starts another, as after `importlib.reload` or in a notebook.

        The balancer sees the worker's `labels`, its `weight`, which is 1 by default, and the named
        numbers that `metrics` returns. That function is called about once a second: on the event
        loop if it is `async`, and otherwise on a thread. While it fails, nothing is reported.

        A worker has at most 32 labels and 16 metrics, and a weight from 0 to 1,000,000. `NaN` and
        the infinities are reported as null. If `metrics` fails or a node refuses a report, the
        worker logs each kind of failure once and keeps serving. Its last metrics become stale after
        10 seconds.
        """
        if not isinstance(concurrency, int) or concurrency < 1:
            raise invalid("concurrency", "an integer of at least 1", concurrency)
        _check_version(version)
        _check_on_failure(on_failure)

        self._version = version
        self._on_failure = on_failure
        self.name = name or _default_name()
        # The process for which the default name was made.
        self._named_in = None if name else os.getpid()
        self._connection: dict[str, Any] = {
            "url": url,
            "token": token,
            "token_file": token_file,
            "ca_cert": ca_cert,
            "namespace": namespace,
        }
        self._registration = without_none(
            slots=concurrency,
            queues=[queues] if isinstance(queues, str) else list(queues),
            swarms=[swarms] if isinstance(swarms, str) else list(swarms),
            calls=calls,
            standby_for=standby_for,
        )
        self._profile = worker_fields(labels, weight)
        self._metrics = MetricsSource(metrics)
        self._drain_timeout = limit("drain_timeout", drain_timeout)
        self._handlers: dict[str, Served] = {}
        # The handlers as the program has written them, without the wrapper of a session's.
        self._functions: dict[str, Callable[..., object]] = {}
        self._origin = _reloads.Origin()
        self._isolated: set[str] = set()
        self._registered = threading.Event()
        self._stop_requested = False
        self._service: Service | None = None
        self._drain_left: Callable[[], float] = lambda: 0

        options = {
            "name": name,
            "version": version,
            "calls": None if calls else calls,
            "standby_for": standby_for,
            "metrics": metrics,
            "drain_timeout": None if drain_timeout == _DRAIN_TIMEOUT else drain_timeout,
            **self._connection,
        }
        self._declaration = _host.Declaration(
            self._handlers,
            self._isolated,
            self._registration,
            self._profile,
            without_none(**options).keys(),
        )
        if _host.current:
            _host.current.add(self._declaration)

    @overload
    def task(
        self,
        capability: H,
        /,
        *,
        process: bool = False,
        strict: bool = True,
        step_retries: int = 0,
        on_failure: OnFailure | None = None,
    ) -> H: ...

    @overload
    def task(
        self,
        capability: str | None = None,
        /,
        *,
        process: bool = False,
        strict: bool = True,
        step_retries: int = 0,
        on_failure: OnFailure | None = None,
    ) -> Callable[[H], H]: ...

    def task(
        self,
        capability: H | str | None = None,
        /,
        *,
        process: bool = False,
        strict: bool = True,
        step_retries: int = 0,
        on_failure: OnFailure | None = None,
    ) -> H | Callable[[H], H]:
        """Makes a function the handler of a capability, which defaults to the function's name.

        The function takes a `Job`, and returns bytes, text or a JSON value. An exception fails the
        attempt. An `async` function runs on the event loop, and any other on a thread of its own.

        A generator streams its output. It yields bytes, text, or JSON values, each of which
        becomes one line. The result is the concatenation, with the return value last.

        With `process`, each job runs in a new child process, which suits a handler that holds the
        GIL or may crash. A cancellation kills the child and its process group. The child is a fork
        of the program as it was when the worker started, and its changes to variables are lost.

        A failing turn, or a task that has begun a step, child or wait, is retried for ten minutes and
        then pauses, with its journal. A `PermanentError` that your own code raises still ends it.
        `on_failure="pause"` extends that to plain tasks. With `on_failure="fail"`, every task
        becomes a dead letter instead. The default is the worker's `on_failure`.

        A workflow whose replay diverges from its journal stops before it does any new work. With
        `strict=False`, it goes on with a warning. `step_retries` is the default `retries` of steps.
        """
        _check_on_failure(on_failure)
        if not isinstance(step_retries, int) or step_retries < 0:
            raise invalid("step_retries", "an integer of at least 0", step_retries)
        if process and not (hasattr(os, "fork") or _host.current):
            raise QuorateError("`process` needs a system that has fork()", "invalid")

        def add(handler: H) -> H:
            name = capability if isinstance(capability, str) else handler.__name__
            if name in self._handlers:
                raise QuorateError(f"the capability {name!r} already has a handler", "invalid")

            is_async = inspect.iscoroutinefunction(handler) or inspect.isasyncgenfunction(handler)
            self._handlers[name] = Served(
                handler, is_async, bool(strict), step_retries, on_failure or self._on_failure
            )
            self._functions[name] = handler
            if process:
                self._isolated.add(name)
            return handler

        return add(capability) if callable(capability) else add

    @overload
    def session(
        self,
        capability: S,
        /,
        *,
        process: bool = False,
        strict: bool = True,
        step_retries: int = 0,
        on_failure: OnFailure | None = None,
    ) -> S: ...

    @overload
    def session(
        self,
        capability: str | None = None,
        /,
        *,
        process: bool = False,
        strict: bool = True,
        step_retries: int = 0,
        on_failure: OnFailure | None = None,
    ) -> Callable[[S], S]: ...

    def session(
        self,
        capability: S | str | None = None,
        /,
        *,
        process: bool = False,
        strict: bool = True,
        step_retries: int = 0,
        on_failure: OnFailure | None = None,
    ) -> S | Callable[[S], S]:
        """Like `task`, for the turns of sessions. The function takes a `Job` and a message.

        The message is decoded into the type of its annotation, and one that does not fit fails its
        turn without a retry. Without an annotation, it is a JSON value or text.
        """

        def add(handler: S) -> S:
            name = capability if isinstance(capability, str) else handler.__name__
            register = self.task(
                name,
                process=process,
                strict=strict,
                step_retries=step_retries,
                on_failure=on_failure,
            )
            register(task_handler(handler))
            self._functions[name] = handler
            return handler

        return add(capability) if callable(capability) else add

    def report_metrics(self, metrics: Metrics) -> None:
        """Replaces all of the worker's metrics, from any thread, and returns at once.

        The worker reports these values about once a second until the next call. A handler that
        runs with `process` cannot set them, because it has only a copy of the worker.

        Use it only in a worker that has no `metrics` function.
        """
        self._metrics.set(metrics)

    def run(self) -> None:
        """Serves until `stop`, SIGTERM or SIGINT, and then drains for at most `drain_timeout`.

        Any other task on the event loop is then cancelled, and gets the rest of `drain_timeout`.
        """
        if _host.current:
            self._require_handler()
            return _host.current.run(self._declaration)
        _loops.run(self.serve(), cleanup=lambda: self._drain_left())

    async def serve(self, *, handle_signals: bool = True) -> None:
        """Like `run`, in a running event loop. Only the main thread can handle signals."""
        self._require_handler()
        if _host.current:
            return await _host.current.serve(self._declaration)

        # Forks that shared a name would keep replacing each other's registration.
        if self._named_in not in (None, os.getpid()):
            self._named_in = os.getpid()
            self.name = _default_name()

        _native.extension()
        config = _config.resolve(**self._connection)
        settings = self._core_settings(config.namespace)
        is_main = threading.current_thread() is threading.main_thread()

        async with AsyncExitStack() as stack:
            create, stop_children = self._job_factory(stack)
            if handle_signals and is_main:
                await stack.enter_async_context(_signals.handled_by(self.stop))
                # Once the handlers are restored, another signal would leave the children behind.
                stack.callback(stop_children)

            service = Service(config, settings, create, self._drain_timeout, self._registered)
            self._service = service
            self._drain_left = service.drain_left
            if self._stop_requested:
                service.stop()

            serving = _reloads.Serving(
                self._origin,
                (frozenset(config.urls), config.namespace),
                set(self._handlers),
                self._origin.variables_of(self),
                service.give_way,
            )
            stack.enter_context(_reloads.replacing_earlier(serving))
            has_threads = bool(self._isolated) or not all(
                one.is_async for one in self._handlers.values()
            )
            try:
                await service.run(self._metrics, has_threads=has_threads)
            finally:
                self._service = None
                self._stop_requested = False
                self._registered.clear()

    def _require_handler(self) -> None:
        if not self._handlers:
            raise QuorateError("the worker has no handler; decorate one with `task`", "invalid")

    def _job_factory(
        self, stack: AsyncExitStack
    ) -> tuple[Callable[[Layer, Json], Receiver], Callable[[], None]]:
        """Returns a function that creates each job, and one that kills any child processes."""
        in_process = partial(Execution, self._handlers)
        if not self._isolated:
            return in_process, lambda: None

        # Not every system has the modules that these need.
        from ._fork_server import ForkServer
        from ._process import InChild, run_child

        # Forks before the worker has threads or connections of its own.
        server = stack.enter_context(ForkServer(partial(run_child, self._handlers)))

        def create(layer: Layer, start: Json) -> Receiver:
            if start["capability"] in self._isolated:
                return InChild(server, layer, start)
            return in_process(layer, start)

        return create, server.__exit__

    def _core_settings(self, namespace: str) -> Json:
        names = {"namespace": namespace, "name": self.name, "capabilities": list(self._handlers)}
        service = {"registration": self._registration | names, "profile": self._profile}

        timeout_ms = max(self._drain_timeout, 0) * 1000
        drain = {"drain_timeout_ms": round(timeout_ms)} if timeout_ms < 2**63 else {}
        return core_settings(self._handlers, self._code_version()) | {"service": service | drain}

    def _code_version(self) -> str:
        """Only a worker that starts has all of its handlers, and the modules that they need."""
        return self._version or _code_version.of_handlers(self._functions.values())

    def check_replay(self, *, timeout: Duration = 60) -> Any:
        """Replays the waiting and paused runs against this worker's handlers, which need not serve.

        Returns a `ReplayProblem` for each run that would diverge, start new steps in its past, or
        emit more or fewer events there. No step runs and nothing is written, but code outside steps
        does run. `timeout` limits each replay. In a running event loop, await the result.
        """
        self._require_handler()
        limit_each = seconds("timeout", timeout)

        # Only a check needs a client, which takes long to import.
        from ._client import AsyncClient
        from ._replay_check import check

        client = AsyncClient(**self._connection)
        checking = check(client, self._handlers, self._code_version(), limit_each)
        return checking if running_loop() else _loops.run(checking)

    def stop(self) -> None:
        """Starts the drain, from any thread. A second call cancels the jobs that still run."""
        self._stop_requested = True
        if service := self._service:
            service.stop()


def _check_version(version: object) -> None:
    if version is None:
        return
    # `Cc` are the control characters, and `Cs` the surrogates, which have no UTF-8 form.
    if not (
        isinstance(version, str)
        and not any(unicodedata.category(character) in ("Cc", "Cs") for character in version)
        and 0 < len(version.encode()) <= _VERSION_BYTES_MAX
    ):
        expected = f"a string of 1 to {_VERSION_BYTES_MAX} bytes without control characters"
        raise invalid("version", expected, version)


def _check_on_failure(on_failure: object) -> None:
    if on_failure not in (None, "fail", "pause"):
        raise invalid("on_failure", '"fail" or "pause"', on_failure)


def _default_name() -> str:
    return f"{socket.gethostname()[:40]}-{os.getpid()}-{secrets.token_hex(2)}"
