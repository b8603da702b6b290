"""Runs package.py as the CLI does, with the project and the request that the CLI makes for it."""

import functools
import json
import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from typing import Any

QUORATE = os.environ["QUORATE_BIN"]

START = "from quorate import Worker\nworker = Worker()\n"
HANDLER = "@worker.task\ndef shout(job):\n    return job.text.upper()\n"
END = HANDLER + "worker.run()\n"

# Stands for `python3`, and keeps the script's path and the request.
RECORDER = """#!/bin/sh
case $1 in */package.py) echo "$1" >"{folder}/script" && cp "$3/request.json" "{folder}" ;; esac
exec "{python}" "$@"
"""


def write(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def files_in(folder: Path) -> dict[str, bytes]:
    files = (one for one in folder.rglob("*") if one.is_file())
    return {str(one.relative_to(folder)): one.read_bytes() for one in files}


@functools.cache
def script_and_request() -> tuple[str, dict[str, Any]]:
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch)
        recorder = RECORDER.format(folder=folder, python=sys.executable)
        write(folder, {"worker.py": START + END, "bin/python3": recorder})
        (folder / "bin/python3").chmod(0o755)

        env = os.environ | {"PATH": f"{folder}/bin:{os.environ['PATH']}"}
        subprocess.run([QUORATE, "plugin", "build", "worker.py"], cwd=folder, env=env, check=True)
        request = json.loads((folder / "request.json").read_bytes())
        return (folder / "script").read_text().strip(), request


class ScriptTest(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = self.scratch()
        # The script's own, and those of the deployment.
        self.env = dict(os.environ)
        self.variables: dict[str, str] = {}

    def scratch(self) -> Path:
        return Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()

    def package(self, worker: str, files: dict[str, str] | None = None, status: int = 0) -> str:
        """Returns standard error."""
        write(self.folder, {"worker.py": worker, **(files or {})})
        script, request = script_and_request()
        out = self.scratch()
        request = request | {"cwd": str(self.folder), "variables": self.variables}
        (out / "request.json").write_text(json.dumps(request))

        line = [sys.executable, script, "worker.py", str(out)]
        ended = subprocess.run(
            line, cwd=self.folder, env=self.env, capture_output=True, text=True, check=False
        )
        self.assertEqual((ended.returncode, ended.stdout), (status, ""), ended.stderr)

        self.description = json.loads((out / "description.json").read_text())
        self.watched = {Path(one).name for one in self.description.pop("watch")}
        self.shipped = set(files_in(out / "app"))
        return ended.stderr

    def refusal(self, worker: str, files: dict[str, str] | None = None) -> str:
        stderr = self.package(worker, files, status=1)
        self.assertEqual((self.description, self.shipped), ({}, set()))
        return stderr

    def value_of(self, expression: str, files: dict[str, str] | None = None, code: str = "") -> str:
        """Returns what the sandbox prints for an expression, after it has run `code`."""
        imports = "from importlib.metadata import distributions, version\n"
        stderr = self.package(f"{imports}{code}\nprint('=', {expression})\n{START}{END}", files)
        [line] = [line for line in stderr.splitlines() if line.startswith("= ")]
        return line.removeprefix("= ")
