"""Runs a worker's core in this process, on a native thread that needs no GIL."""

import asyncio
import importlib
import json
import logging
import os
import socket
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Literal, Self

from . import _loops
from ._config import Config
from ._errors import QuorateError, from_problem
from ._layer import Layer, Receiver
from ._link import Json, Platform

log = logging.getLogger("quorate")

# The limit on a transfer's tries, which is a client's default. The core derives its own from it.
_TIMEOUT_MS = 30_000

_running: "weakref.WeakSet[NativeCore]" = weakref.WeakSet()


def extension() -> Any:
    try:
        return importlib.import_module("_quorate_core")
    except ImportError as error:
        detail = (
            f"a worker needs Quorate's compiled core, which this installation lacks ({error});"
            " install the wheel for this platform, or install Rust from https://rustup.rs and"
            " build the core with `pip install --force-reinstall` of the sdist, or of"
            " ./host/clients/python in a clone"
        )
        raise QuorateError(detail, "config") from None


class NativeCore:
    """A `Link` with its layer. Create and close it on the handlers' loop."""

    def __init__(
        self,
        config: Config,
        settings: Json,
        create: Callable[[Layer, Json], Receiver],
        on_news: Callable[[Json], None],
    ) -> None:
        connection = {
            "urls": config.urls,
            "token": config.token.origin,
            "ca": config.tls.origin,
            "timeout_ms": _TIMEOUT_MS,
        }
        core_class = extension().Core
        self._loop = asyncio.get_running_loop()
        self._on_news = on_news
        self.layer = Layer(self, Platform(), self._loop, create, self._take_news)
        # Has the news `exited`, or else a message about a failure of the core itself.
        self._exit: asyncio.Future[Json | str] = self._loop.create_future()

        try:
            arguments = json.dumps(connection), json.dumps(settings)
            self._woken, waker = socket.socketpair()
            self._core = core_class(*arguments, waker.detach())
        except (TypeError, ValueError) as error:
            raise QuorateError(f"the worker's settings are invalid: {error}", "invalid") from None
        # Whether the core has failed, is closed, or belongs to the process that this is a fork of.
        self._is_gone = False
        _running.add(self)

        self._woken.setblocking(False)
        self._reading: asyncio.Task[None] | None = None
        try:
            self._loop.add_reader(self._woken.fileno(), self._on_readable)
        except NotImplementedError:  # the default loop on Windows
            self._reading = self._loop.create_task(self._read())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self._is_gone = True
        if self._reading:
            self._reading.cancel()
        else:
            self._loop.remove_reader(self._woken.fileno())

        self._core.close()
        self._woken.close()
        self.layer.stop_jobs()
        self.layer.write_log()

    def send(self, messages: str, data: bytes) -> None:
        try:
            if not self._is_gone:
                self._core.send(messages, data)
        except RuntimeError as failure:
            self._fail(failure)

    def receive(self) -> tuple[str, bytes] | None:
        try:
            return None if self._is_gone else self._core.receive()
        except RuntimeError as failure:
            self._fail(failure)
            return None

    def signal(self, command: Literal["drain", "give_way"]) -> None:
        """This takes no lock, so a signal handler may call it."""
        self.send(f'[[0,"{command}"]]', b"")
        _loops.post(self._loop, self.layer.pump)

    async def exited(self) -> None:
        """Waits until the worker has stopped, and raises the reason unless a drain has ended."""
        news = await asyncio.shield(self._exit)

        if isinstance(news, str):
            raise QuorateError(news, "internal")
        if problem := news.get("problem"):
            raise from_problem(problem)
        if (error := news.get("error")) and self._core.close():
            advice = "check the URL, and pass the cluster's `ca.pem` as `ca_cert`"
            raise QuorateError(f"TLS failed: {error}; {advice}", "tls")
        if error:
            raise QuorateError(error, "config")

    def _on_readable(self) -> None:
        with suppress(BlockingIOError):
            self._woken.recv(1)
        self._on_woken()

    async def _read(self) -> None:
        while await self._loop.sock_recv(self._woken, 1):
            self._on_woken()

    def _on_woken(self) -> None:
        for line in self._core.on_woken():
            log.warning("%s", line)
        self.layer.pump()

    def _take_news(self, news: Json) -> None:
        if news["type"] == "exited":
            self._finish(news)
        else:
            self._on_news(news)

    def _fail(self, failure: RuntimeError) -> None:
        self._is_gone = True
        self._finish(str(failure))

    def _finish(self, reason: Json | str) -> None:
        def resolve() -> None:
            if not self._exit.done():
                self._exit.set_result(reason)

        _loops.post(self._loop, resolve)


def _disown_inherited_cores() -> None:
    """A fork has no network thread, and may have copied the core's lock while that was held."""
    for core in _running:
        core._is_gone = True


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_disown_inherited_cores)
