"""What the CLI tells this script."""

import json
import subprocess
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Self, TypedDict


class Componentize(TypedDict):
    program: str
    # Those before the word `componentize`. Their paths are relative to the interpreter's project.
    arguments: list[str]
    pythonpath: str


@dataclass(frozen=True)
class Request:
    quorate: Path
    cache: Path
    # The directory in which the user ran the command.
    cwd: Path
    variables: dict[str, str]
    http: list[str]
    tcp: list[str]
    componentize: Componentize

    @classmethod
    def read(cls, file: Path) -> Self:
        fields = json.loads(file.read_bytes())
        paths = (Path(fields[name]) for name in ("quorate", "cache", "cwd"))
        quorate, cache, cwd = paths
        others = (fields[name] for name in ("variables", "http", "tcp", "componentize"))
        return cls(quorate, cache, cwd, *others)

    @cached_property
    def version(self) -> str:
        """That of the binary, and so of the library."""
        return subprocess.check_output([self.quorate, "--version"], text=True).split()[1]
