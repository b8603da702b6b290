"""Loads the user's code for a deploy, and reports its worker and the files that it has looked for."""

import ast
import os
import sys
import threading
import traceback
from collections.abc import Sequence
from pathlib import Path
from types import ModuleType
from typing import Any, NoReturn

from quorate._host import Declaration

from . import transport
from .missing import Unavailable
from .places import APP, PACKAGES, RUN_OUTSIDE
from .program import Program, describe_error

_IN_ITS_CLUSTER = "a hosted worker belongs to the cluster that runs it"
# The options of `Worker` that have no effect in the sandbox, and what takes their place.
_IGNORED = {
    "name": "name the deployment with `--name`",
    "version": "the version follows from the code",
    "calls": "a hosted worker always takes calls",
    "standby_for": "use `--standby-for`",
    "metrics": "a hosted worker reports no metrics",
    "drain_timeout": "the node decides how long a drain takes",
    "namespace": "use `--namespace`",
    **dict.fromkeys(["url", "token", "token_file", "ca_cert"], _IN_ITS_CLUSTER),
}


def load(entry: str, variables: dict[str, str], imports: list[dict[str, Any]]) -> dict[str, Any]:
    """`imports` are those that must succeed, even if they are in a function."""
    for name in ("QUORATE_TOKEN", "QUORATE_TOKEN_FILE", "QUORATE_CA_CERT", "QUORATE_CONTEXT", "TZ"):
        os.environ.pop(name, None)
    # The sandbox cannot use this machine's proxy.
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]
    os.environ.update(variables, QUORATE_URL="http://quorate.internal", QUORATE_ENTRY=entry)
    transport.check_request = _refuse_request

    lookups = _Lookups()
    warnings: list[str] = []
    answer: dict[str, Any] = {"warnings": warnings}
    program = Program(lambda: warnings.extend(_cleanups()))

    place = entry
    try:
        worker = program.load(entry)
        for one in imports:
            # An import in a function would otherwise fail only when its job runs.
            place = one["place"]
            __import__(one["module"], fromlist=one["names"])
    except BaseException as error:  # noqa: BLE001 - the user's code may raise anything
        answer["problem"] = _explain(error, place)
        if isinstance(error, ImportError):
            parts = [error.name, getattr(error, "name_from", None)]
            answer["failed_import"] = ".".join(filter(None, parts))
    else:
        warnings += _without_effect(worker, program.workers)
        answer |= _describe(worker)
    return answer | lookups.report()


def _refuse_request() -> NoReturn:
    raise RuntimeError(
        "top-level code cannot use the cluster, because it runs before the deployment exists and"
        " in every new instance; move this request into a handler"
    )


class _Lookups:
    """Records the paths in `APP` that the code uses. The deploy may have left some out so far."""

    def __init__(self) -> None:
        self._opened: set[str] = set()
        self._listed: set[str] = set()
        # The modules that were not found, each as a path without a suffix.
        self._wanted: set[str] = set()

        sys.addaudithook(self._on_event)
        sys.meta_path.append(self)
        sys.path_hooks.append(self._on_missing_folder)
        self._standard_stat = os.stat
        vars(os)["stat"] = self._stat

    def report(self) -> dict[str, list[str]]:
        paths = {"opened": self._opened, "listed": self._listed, "wanted": self._wanted}
        return {kind: sorted(found) for kind, found in paths.items()}

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> None:
        for folder in sys.path if path is None else path:
            self._record(self._wanted, os.path.join(folder, name.rpartition(".")[2]))

    def _on_missing_folder(self, path: str) -> NoReturn:
        self._record(self._listed, path)
        raise ImportError("no such folder", path=path)

    def _on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open":
            self._record(self._opened, arguments[0])
        elif event in ("os.listdir", "os.scandir"):
            # The import system, and the loading of the entry, list folders whatever they need.
            caller = sys._getframe(1).f_code.co_filename
            if not caller.startswith(("<frozen importlib", os.path.dirname(__file__))):
                self._record(self._listed, arguments[0] or ".")

    def _stat(self, path: Any, **options: Any) -> os.stat_result:
        """Code often tests for a file before it opens it."""
        try:
            return self._standard_stat(path, **options)
        except FileNotFoundError:
            self._record(self._opened, path)
            raise

    @staticmethod
    def _record(paths: set[str], path: object) -> None:
        if isinstance(path, str | os.PathLike):
            absolute = Path(os.path.abspath(os.fsdecode(path)))
            if absolute.is_relative_to(APP):
                paths.add(str(absolute.relative_to(APP)))


def _describe(worker: Declaration) -> dict[str, Any]:
    if in_processes := sorted(worker.in_processes):
        return {
            "problem": f"the handler of `{in_processes[0]}` has `process=True`, but the sandbox has"
            f" no processes. Remove that option, or {RUN_OUTSIDE}"
        }

    handlers = worker.handlers
    description = {
        "capabilities": list(handlers),
        "pausing": [name for name, it in handlers.items() if it.on_failure == "pause"],
        # Even an empty list tells the cluster which rules the worker follows.
        "failing": [name for name, it in handlers.items() if it.on_failure == "fail"],
        "concurrency": worker.registration["slots"],
        "queues": worker.registration["queues"],
        "swarms": worker.registration["swarms"],
    }
    return {"description": description | worker.profile}


def _without_effect(worker: Declaration, workers: list[Declaration]) -> list[str]:
    warnings = [
        f"`Worker({name}=...)` has no effect in the sandbox: {instead}"
        for name, instead in _IGNORED.items()
        if name in worker.process_options
    ]
    warnings += [
        f"only the first worker to run is deployed, without `{', '.join(other.handlers)}`"
        for other in workers
        if other is not worker and other.handlers
    ]
    warnings += [
        f"the thread {thread.name} will not run: the sandbox has no background threads"
        for thread in threading.enumerate()
        if thread is not threading.main_thread() and thread.name != "quorate"
    ]
    return warnings


def _cleanups() -> list[str]:
    """`run` ends the file with an exception, whereas `serve` goes on in the handlers' loop."""
    return [
        f"{_place_of(frame)}: in the sandbox, the `with` or `finally` around `run()` cleans up"
        " before the first job; open what handlers use outside it"
        for frame in traceback.extract_stack()
        if frame.filename.startswith(f"{APP}/") and _is_before_cleanup(frame)
    ]


def _is_before_cleanup(frame: traceback.FrameSummary) -> bool:
    for node in ast.walk(ast.parse(Path(frame.filename).read_bytes())):
        if not (isinstance(node, ast.With) or (isinstance(node, ast.Try) and node.finalbody)):
            continue
        if node.lineno <= (frame.lineno or 0) <= (node.body[-1].end_lineno or 0):
            return True
    return False


def _place_of(frame: traceback.FrameSummary) -> str:
    return f"{os.path.relpath(frame.filename, APP)}:{frame.lineno}"


def _explain(error: BaseException, place: str) -> str:
    if not isinstance(error, ImportError):
        return describe_error(error)

    frames = traceback.extract_tb(error.__traceback__)
    own = [frame for frame in frames if frame.filename.startswith(f"{APP}/")]
    place = _place_of(own[-1]) if own else place
    installed = [Path(it.filename) for it in frames if it.filename.startswith(f"{PACKAGES}/")]
    importer = installed[0].relative_to(PACKAGES).parts[0].removesuffix(".py") if installed else ""

    # Some packages wrap the original error in their own.
    cause: BaseException | None = error
    while cause and not isinstance(cause, Unavailable):
        cause = cause.__cause__ or cause.__context__

    if cause:
        needed = f"; the package `{importer}` needs it" if importer else ""
        return f"{place}: {cause}{needed}. Do without it, or {RUN_OUTSIDE}"
    if isinstance(error, ModuleNotFoundError) and error.name:
        return (
            f"{place}: there is no module `{error.name}`. Add its package to requirements.txt or"
            " pyproject.toml, or put the module beside the worker's file"
        )
    return describe_error(error)
