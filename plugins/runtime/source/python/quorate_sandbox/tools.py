"""The jobs that a deploy gives the interpreter on the user's machine.

The folder `TOOL` has request.json, with the `job` and its `arguments`, and gets answer.json.
"""

import json
import marshal
import sys
import warnings
from collections.abc import Callable
from contextlib import suppress
from importlib.util import MAGIC_NUMBER, cache_from_source, source_hash
from pathlib import Path
from typing import Any

from . import syntax, trial
from .places import PACKAGES, TOOL

REQUEST = f"{TOOL}/request.json"
# PEP 552: the flags of bytecode that is loaded without a look at its source.
_UNCHECKED_HASH = (1).to_bytes(4, "little")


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
            if "tests" in name.parts or not (bytecode := _bytecode(file, f"{PACKAGES}/{name}")):
                continue

            compiled = Path(cache_from_source(Path(target, name)))
            compiled.parent.mkdir(parents=True, exist_ok=True)
            compiled.write_bytes(bytecode)


def _bytecode(file: Path, path: str) -> bytes | None:
    """`py_compile` fails on large files here, because WASI writes them in parts."""
    # A package may have templates, or files for other versions of Python.
    with suppress(SyntaxError, ValueError, RecursionError, OSError):
        source = file.read_bytes()
        code = compile(source, path, "exec", dont_inherit=True)
        return MAGIC_NUMBER + _UNCHECKED_HASH + source_hash(source) + marshal.dumps(code)
    return None
