"""Loads the user's code, and describes the worker that it would run."""

import ast
import functools
import itertools
import os
import threading
import traceback
from pathlib import Path
from typing import Any

from quorate import Worker
from quorate_sandbox import entry

from .problems import RUN_OUTSIDE, Problem, warn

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


def describe(file: Path) -> dict[str, Any]:
    options = _record_options()
    worker = entry.load(str(file), lambda _: _warn_of_cleanup(file.parent))
    if isolated := sorted(worker._isolated):
        raise Problem(
            f"the handler of `{isolated[0]}` has `process=True`, but the sandbox has no processes."
            f" Remove that option, since each job already has an instance to itself, or {RUN_OUTSIDE}"
        )

    _warn_of_options(options.get(worker, {}))
    for other in options:
        if other is not worker and other._handlers:
            warn(
                f"only the first worker to run is deployed, without `{', '.join(other._handlers)}`"
            )
    for thread in threading.enumerate():
        if thread is not threading.main_thread() and not thread.name.startswith("ThreadPool"):
            warn(f"the thread {thread.name} will not run: the sandbox has no background threads")

    registration = worker._registration
    description = {
        "capabilities": list(worker._handlers),
        "pausing": [name for name, it in worker._handlers.items() if it.on_failure == "pause"],
        # Even an empty list tells the cluster which rules the worker follows.
        "failing": [name for name, it in worker._handlers.items() if it.on_failure == "fail"],
        "concurrency": registration["slots"],
    }
    return (
        description | {name: registration[name] for name in ("queues", "swarms")} | worker._profile
    )


def _record_options() -> dict[Worker, dict[str, object]]:
    """Returns a dictionary that gets each new worker, with the arguments that it was given."""
    options: dict[Worker, dict[str, object]] = {}
    worker_class: Any = Worker
    original = worker_class.__init__

    @functools.wraps(original)
    def record(worker: Worker, name: str | None = None, **given: object) -> None:
        original(worker, name, **given)
        options[worker] = {"name": name, **given}

    worker_class.__init__ = record
    return options


def _warn_of_options(options: dict[str, object]) -> None:
    for name, instead in _IGNORED.items():
        value = options.get(name)
        if value is not None and not (name == "calls" and value):
            warn(f"`Worker({name}=...)` has no effect in the sandbox: {instead}")


def _warn_of_cleanup(folder: Path) -> None:
    """`run` ends the file with an exception, whereas `serve` goes on in the handlers' loop."""
    stack = traceback.extract_stack()
    if not any(frame.filename == entry.__file__ and frame.name == "run" for frame in stack):
        return

    # This tool's own frames are in the folder too, if the worker is in the user's home.
    for frame in itertools.dropwhile(lambda frame: frame.filename != entry.__file__, stack):
        if Path(frame.filename).is_relative_to(folder) and _is_before_cleanup(frame):
            warn(
                f"{os.path.relpath(frame.filename, folder)}:{frame.lineno}: in the sandbox, the"
                " `with` or `finally` around `run()` cleans up before the first job; open what"
                " handlers use outside it"
            )


def _is_before_cleanup(frame: traceback.FrameSummary) -> bool:
    for node in ast.walk(ast.parse(Path(frame.filename).read_bytes())):
        if not (isinstance(node, ast.With) or (isinstance(node, ast.Try) and node.finalbody)):
            continue
        if node.lineno <= (frame.lineno or 0) <= (node.body[-1].end_lineno or 0):
            return True
    return False
