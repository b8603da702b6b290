"""The jobs that a deploy gives the interpreter on the user's machine.

The folder `TOOL` has request.json, with the `job` and its `arguments`, and gets answer.json.
"""

import json
import py_compile
import sys
import warnings
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from . import syntax, trial
from .places import PACKAGES, TOOL

REQUEST = f"{TOOL}/request.json"


def run() -> None:
    request = json.loads(Path(REQUEST).read_bytes())
    jobs: dict[str, Callable[..., Any]] = {"read": _read, "compile": _compile, "load": trial.load}

    # The deploy decides whether the user sees this.
    sys.stdout = sys.stderr = open(f"{TOOL}/output.txt", "w", 1, "utf-8", "backslashreplace")  # noqa: SIM115
    answer = jobs[request["job"]](**request["arguments"])
    sys.stdout.flush()
    Path(f"{TOOL}/answer.json").write_text(json.dumps(answer))


def _read(source: str) -> syntax.Facts:
    """`source` has the file's bytes as Latin-1."""
    return syntax.read(source.encode("latin-1"))


def _compile(folders: dict[str, str]) -> None:
    """Writes the bytecode of each folder of packages to the other folder that it maps to."""
    warnings.simplefilter("ignore")
    for source, target in folders.items():
        for file in sorted(Path(source).rglob("*.py")):
            name = file.relative_to(source)
            if "tests" in name.parts:
                continue

            compiled = f"{name.stem}.{sys.implementation.cache_tag}.pyc"
            # A package may have templates, or files for other versions of Python.
            with suppress(py_compile.PyCompileError):
                py_compile.compile(
                    str(file),
                    str(Path(target, name.parent, "__pycache__", compiled)),
                    f"{PACKAGES}/{name}",
                    doraise=True,
                    invalidation_mode=py_compile.PycInvalidationMode.UNCHECKED_HASH,
                )
