"""Builds the interpreter with a set of native modules, and gives it jobs on this machine."""

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from quorate_sandbox.places import TOOL

from .cache import digests, filled, key_of
from .native.linking import Library, Linker
from .problems import Problem, notice
from .request import Request

_PROJECT = Path(__file__).absolute().parents[1]
# The packages that the snapshot has.
_GUEST = ["quorate", "quorate_sandbox", "target/runtime/quorate_runtime"]
_COMPONENT = "interpreter.wasm"


class Interpreter:
    def __init__(self, request: Request, libraries: list[Library]) -> None:
        self._request = request

        parts = [*_GUEST, "wit", *(["quorate_packaging/native"] if libraries else [])]
        files = sorted(file for part in parts for file in (_PROJECT / part).rglob("*.*"))
        code = digests(file for file in files if file.suffix in (".py", ".wit", ".wat"))
        native = [one.name for one in libraries], digests(one.file for one in libraries)
        key = key_of(request.componentize, code, native)

        folder = request.cache / "python/interpreters" / key
        self.component = filled(folder, lambda it: self._build(it, libraries)) / _COMPONENT

    def _build(self, folder: Path, libraries: list[Library]) -> None:
        packages = ", ".join(sorted({one.package for one in libraries}))
        linked = f" with the native modules of {packages}" if libraries else ""
        notice(f"building the interpreter{linked} (first use only); compiling it takes a while")

        linker = Linker(self._request.cache, libraries)
        with tempfile.TemporaryDirectory() as scratch:
            # componentize-py writes to these folders, and links all that it finds in them.
            guest = Path(scratch, "guest")
            native = Path(scratch, "native")
            for package in map(_PROJECT.joinpath, _GUEST):
                ignore = shutil.ignore_patterns("__pycache__")
                shutil.copytree(package, guest / package.name, ignore=ignore)

            while True:
                linker.write(native)
                error = self._componentize([guest, native], folder / _COMPONENT)
                if error is None:
                    return
                if not linker.supply(error):
                    raise Problem(f"cannot build the interpreter{linked}:\n{error}")

    def _componentize(self, folders: list[Path], output: Path) -> str | None:
        """Returns the error, if there is one."""
        tool = self._request.componentize
        line = [tool["program"], *tool["arguments"], "componentize", "quorate_sandbox.working"]
        line += [f"--output={output}", *(f"--python-path={folder}" for folder in folders)]

        env = os.environ | {"PYTHONPATH": tool["pythonpath"]}
        done = subprocess.run(
            line, cwd=_PROJECT, env=env, capture_output=True, text=True, check=False
        )
        return done.stderr if done.returncode else None

    def run(
        self,
        job: str,
        arguments: Mapping[str, object],
        readable: Mapping[str, Path] | None = None,
        writable: Mapping[str, Path] | None = None,
        *,
        is_online: bool = False,
    ) -> tuple[Any, str]:
        """Returns the answer to a job of `quorate_sandbox.tools`, and what the job has printed.

        The folders are listed by their paths in the sandbox. A job that `is_online` may reach the
        deployment's hosts.
        """
        with tempfile.TemporaryDirectory() as scratch:
            exchange = Path(scratch)
            (exchange / "request.json").write_text(json.dumps({"job": job, "arguments": arguments}))
            (exchange / "output.txt").touch()

            writable = {TOOL: exchange, **(writable or {})}
            line = [str(self._request.quorate), "plugin", "interpret", str(self.component)]
            line += [f"--folder={host}:{guest}" for guest, host in (readable or {}).items()]
            line += [f"--folder={host}:{guest}:rw" for guest, host in writable.items()]
            if is_online:
                line += [f"--http={host}" for host in self._request.http]
                line += [f"--tcp={rule}" for rule in self._request.tcp]
            subprocess.run(line, stdin=subprocess.DEVNULL, check=False)

            output = (exchange / "output.txt").read_text("utf-8", "replace")
            if not (exchange / "answer.json").exists():
                raise Problem(
                    f"{output}the sandbox's Python has ended before it could {job} the code"
                )
            return json.loads((exchange / "answer.json").read_bytes()), output
