"""The worker's public face: its settings, its handlers and its signals."""

import asyncio
import os
import secrets
import socket
import threading
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from functools import partial
from typing import TypeVar, overload

from . import _signals
from ._client import AsyncClient
from ._errors import QuorateError
from ._job import Handler
from ._runner import Runner
from ._values import without_none

H = TypeVar("H", bound=Handler)


class Worker:
    """An agent that serves tasks, calls and broadcasts with the functions that `task` decorates."""

    def __init__(
        self,
        name: str | None = None,
        *,
        concurrency: int = 1,
        queues: Sequence[str] = (),
        swarms: Sequence[str] = (),
        calls: bool = True,
        standby_for: str | None = None,
        drain_timeout: float = 25,
        url: str | Sequence[str] | None = None,
        token: str | None = None,
        ca_cert: str | os.PathLike[str] | None = None,
        namespace: str | None = None,
    ) -> None:
        """Runs up to `concurrency` tasks, and as many calls. Each process needs its own `name`."""
        if concurrency < 1:
            raise QuorateError("`concurrency` must be at least 1", "invalid")
        self.name = name or f"{socket.gethostname()[:40]}-{os.getpid()}-{secrets.token_hex(2)}"
        self._connect = partial(AsyncClient, url, token=token, ca_cert=ca_cert, namespace=namespace)
        self._registration = without_none(
            name=self.name,
            slots=concurrency,
            queues=[queues] if isinstance(queues, str) else list(queues),
            swarms=[swarms] if isinstance(swarms, str) else list(swarms),
            calls=calls,
            standby_for=standby_for,
        )
        self._drain_timeout = drain_timeout
        self._handlers: dict[str, Handler] = {}
        self._stop_requested = False
        self._stop_runner: Callable[[], object] | None = None

    @overload
    def task(self, capability: H, /) -> H: ...

    @overload
    def task(self, capability: str | None = None, /) -> Callable[[H], H]: ...

    def task(self, capability: H | str | None = None, /) -> H | Callable[[H], H]:
        """Makes a function the handler of a capability, which defaults to the function's name.

        The function takes a `Job`, and returns bytes, text or a JSON value. An exception fails the
        attempt. An `async` function runs on the event loop, and any other on a thread of its own.
        """

        def add(handler: H) -> H:
            name = capability if isinstance(capability, str) else handler.__name__
            if name in self._handlers:
                raise QuorateError(f"the capability {name!r} already has a handler", "invalid")
            self._handlers[name] = handler
            return handler

        return add(capability) if callable(capability) else add

    def run(self) -> None:
        """Serves until `stop`, SIGTERM or SIGINT, and then drains."""
        asyncio.run(self.serve())

    async def serve(self, *, handle_signals: bool = True) -> None:
        """Like `run`, in a running event loop. Only the main thread can handle signals."""
        if not self._handlers:
            raise QuorateError("the worker has no handler; decorate one with `task`", "invalid")
        loop = asyncio.get_running_loop()
        is_main = threading.current_thread() is threading.main_thread()
        signals = _signals.handled_by(self.stop) if handle_signals and is_main else nullcontext()
        async with self._connect() as client:
            runner = Runner(client, self._registration, self._handlers, self._drain_timeout)
            self._stop_runner = lambda: loop.call_soon_threadsafe(runner.stop)
            if self._stop_requested:
                runner.stop()
            try:
                with signals:
                    await runner.run()
            finally:
                self._stop_runner, self._stop_requested = None, False

    def stop(self) -> None:
        """Starts the drain, from any thread. A second call cancels the jobs that still run."""
        self._stop_requested = True
        if stop_runner := self._stop_runner:
            stop_runner()
