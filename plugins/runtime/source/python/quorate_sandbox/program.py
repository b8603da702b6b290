"""Runs the user's file as `__main__`, up to the point where its worker would start to serve."""

import asyncio
import gc
import logging
import os
import site
import sys
import time
import traceback
from collections.abc import Callable
from types import ModuleType
from typing import Any, NoReturn

from quorate import _background, _host
from quorate._host import Declaration

from . import missing, threads, timezones
from .places import APP, PACKAGES
from .program_loop import ProgramLoop
from .scheduler import scheduler

# The folder of the interpreter and the library, whose frames say nothing to a user.
_OWN_FOLDER = os.path.dirname(os.path.dirname(__file__)) + os.sep
# Allocations between collections while packages are imported, which leaves little garbage.
_IMPORT_GC_THRESHOLD = 200_000


class HandedOver(SystemExit):
    """Ends the file at `run`, since the code behind that is meant for the worker's shutdown.

    asyncio passes a `SystemExit` on at once, from whichever task.
    """


class NoWorker(Exception):
    """The file has ended without starting a worker."""


class Program:
    """The library's `Host`."""

    def __init__(self, on_run: Callable[[], None] = lambda: None) -> None:
        """`Worker.run` calls `on_run`, before it unwinds the file."""
        self.workers: list[Declaration] = []
        self._on_run = on_run
        self._started: Declaration | None = None
        # asyncio keeps only weak references to a task that nothing is about to wake.
        self._serving: list[asyncio.Future[None]] = []

    def add(self, worker: Declaration) -> None:
        self.workers.append(worker)

    def run(self, worker: Declaration) -> NoReturn:
        self._started = self._started or worker
        self._on_run()
        raise HandedOver

    async def serve(self, worker: Declaration) -> None:
        """Never returns, so the clients that the program has opened around it stay open."""
        self._started = self._started or worker
        if asyncio.get_running_loop() is not scheduler.handlers:
            raise HandedOver
        self._serving.append(scheduler.handlers.create_future())
        await self._serving[-1]

    def load(self, entry: str) -> Declaration:
        """Returns the first worker that the file starts."""
        _prepare_process()
        _host.current = self
        threads.set_loop_factory(self._new_loop)
        asyncio.set_event_loop(self._new_loop())

        thresholds = gc.get_threshold()
        gc.set_threshold(_IMPORT_GC_THRESHOLD)
        try:
            _execute(f"{APP}/{entry}")
        except SystemExit:
            if not self._started:
                raise
        finally:
            threads.set_loop_factory(threads.ThreadLoop)
            if gc.get_threshold()[0] == _IMPORT_GC_THRESHOLD:
                gc.set_threshold(*thresholds)

        if not self._started:
            raise NoWorker(f"{entry} starts no worker; end it with `worker.run()`")
        return self._started

    def _new_loop(self) -> asyncio.AbstractEventLoop:
        is_top_level = scheduler.current is scheduler.main_thread and not scheduler.handlers.is_busy
        if not is_top_level:
            return threads.ThreadLoop()
        # It gets most of its methods from the handlers' loop.
        return ProgramLoop(lambda: self._started is not None, HandedOver)  # type: ignore[abstract]


def _prepare_process() -> None:
    """Does what the start of a process would. Every instance starts from the same snapshot."""
    # `Path.home` would otherwise ask `pwd`.
    os.environ.setdefault("HOME", "/nonexistent")
    vars(logging)["_startTime"] = time.time_ns()
    scheduler.poller.set_busy_time(0)
    _background.adopt(scheduler.network)

    os.chdir(APP)
    sys.dont_write_bytecode = True
    sys.path_importer_cache.clear()
    site.addsitedir(PACKAGES)
    missing.load_left_out()
    timezones.start()


def _execute(path: str) -> None:
    sys.argv = [path, *sys.argv[1:]]
    sys.path.insert(0, APP)

    # Python prefers a script's neighbours to the modules that were imported ahead of it here.
    local = {name.removesuffix(".py") for name in os.listdir(APP) if _is_module(name)}
    local -= {"quorate", *sys.builtin_module_names}
    for name in [name for name in sys.modules if name.partition(".")[0] in local]:
        del sys.modules[name]

    main: Any = ModuleType("__main__")
    main.__file__ = path
    sys.modules["__main__"] = main
    with open(path, "rb") as file:
        code = compile(file.read(), path, "exec", dont_inherit=True)
    exec(code, vars(main))  # noqa: S102 - this is the program that the user deploys


def _is_module(name: str) -> bool:
    return name.endswith(".py") or os.path.isfile(f"{APP}/{name}/__init__.py")


def describe_error(error: BaseException) -> str:
    """Formats a traceback without the frames of the interpreter and the library."""
    if isinstance(error, NoWorker):
        return str(error)

    described = traceback.TracebackException.from_exception(error)
    frames = described.stack
    frames[:] = [frame for frame in frames if not frame.filename.startswith((_OWN_FOLDER, "<"))]
    return "".join(described.format()).rstrip()
