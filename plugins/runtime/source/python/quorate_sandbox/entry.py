"""Runs the user's file as `__main__`, up to the point where its worker would start to serve."""

import os
import sys
import traceback
from collections.abc import Awaitable, Callable
from types import ModuleType
from typing import Any, NoReturn

from quorate import QuorateError, Worker

# The folder of the interpreter and the library, whose frames say nothing to a user.
_OWN_FOLDER = os.path.dirname(os.path.dirname(__file__)) + os.sep


class HandedOver(SystemExit):
    """Ends the file at `run`, since the code behind that is meant for the worker's shutdown.

    asyncio passes a `SystemExit` on at once, from whichever task.
    """


class NoWorker(Exception):
    """The file has ended without starting a worker."""


async def _stop_serving() -> None:
    raise HandedOver


def load(
    path: str,
    on_worker: Callable[[Worker], None] = lambda _: None,
    serve: Callable[[], Awaitable[None]] = _stop_serving,
) -> Worker:
    """`Worker.run` and `Worker.serve` call `on_worker`. The latter then awaits `serve`."""
    workers: list[Worker] = []

    def take(worker: Worker) -> None:
        if not worker._handlers:
            raise QuorateError("the worker has no handler; decorate one with `task`", "invalid")
        workers.append(worker)
        on_worker(worker)

    def run(worker: Worker) -> NoReturn:
        take(worker)
        raise HandedOver

    async def take_and_serve(worker: Worker, *, handle_signals: bool = True) -> None:
        take(worker)
        await serve()

    worker_class: Any = Worker
    worker_class.run = run
    worker_class.serve = take_and_serve

    try:
        _execute(path)
    except SystemExit:
        if not workers:
            raise
    if not workers:
        name = os.path.basename(path)
        raise NoWorker(f"{name} starts no worker; end it with `worker.run()`")
    return workers[0]


def _execute(path: str) -> None:
    folder = os.path.dirname(path)
    sys.argv = [path, *sys.argv[1:]]
    sys.dont_write_bytecode = True
    sys.path.insert(0, folder)
    sys.path_importer_cache.clear()

    # Python prefers a script's neighbours to the modules that were imported ahead of it here.
    local = {name.removesuffix(".py") for name in os.listdir(folder) if _is_module(folder, name)}
    local -= {"quorate", *sys.builtin_module_names}
    for name in [name for name in sys.modules if name.partition(".")[0] in local]:
        del sys.modules[name]

    main = sys.modules["__main__"] = ModuleType("__main__")
    main.__file__ = path
    with open(path, "rb") as file:
        code = compile(file.read(), path, "exec", dont_inherit=True)
    exec(code, vars(main))  # noqa: S102 - this is the program that the user deploys


def _is_module(folder: str, name: str) -> bool:
    return name.endswith(".py") or os.path.isfile(os.path.join(folder, name, "__init__.py"))


def describe_error(error: BaseException) -> str:
    """Formats a traceback without the frames of the interpreter and the library."""
    if isinstance(error, NoWorker):
        return str(error)

    described = traceback.TracebackException.from_exception(error)
    packages = os.path.join(_OWN_FOLDER, "target", "packages")
    described.stack[:] = [
        frame
        for frame in described.stack
        if frame.filename.startswith(packages) or not frame.filename.startswith((_OWN_FOLDER, "<"))
    ]
    return "".join(described.format()).rstrip()
