"""Finds the programs and their cases.

A program is a file in LANGUAGE/programs, and a case is one of its public functions. The program of
a package is named after the package, and has the single case `job`.
"""

import re
import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
SUFFIXES = {"python": ".py", "typescript": ".js"}
PUBLIC_FUNCTION = re.compile(r"^(?:def|async def|export function) ([a-z]\w*)", re.MULTILINE)


@dataclass(frozen=True)
class Package:
    name: str
    version: str
    job: str
    # Further requirements, in the syntax of the language's installer.
    companions: tuple[str, ...]


@dataclass(frozen=True)
class Program:
    file: Path
    # The programs of one group are deployed together.
    group: str
    package: Package | None = None

    @property
    def module(self) -> str:
        return f"{self.file.parent.name}/{self.file.stem}"


@dataclass(frozen=True)
class Refusal:
    """An entry of refusals.toml."""

    cause: str
    reason: str


@dataclass(frozen=True)
class Case:
    name: str
    program: Program
    function: str
    allowed_refusal: Refusal | None


def find_cases(language: str) -> list[Case]:
    folder = HERE / language / "programs"
    suffix = SUFFIXES[language]
    refusals = {name: Refusal(**it) for name, it in _read("refusals.toml")[language].items()}

    cases = []
    for file in sorted(folder.glob(f"standard/[a-z]*{suffix}")):
        program = Program(file, "standard")
        for function in PUBLIC_FUNCTION.findall(file.read_text()):
            name = f"{file.stem}.{function}"
            cases.append(Case(name, program, function, refusals.pop(name, None)))

    for name, entry in _read("packages.toml")[language].items():
        package = Package(name, entry["version"], entry["job"], tuple(entry.get("with", [])))
        stem = re.sub(r"\W", "_", name.removeprefix("@"))
        program = Program(folder / f"packages/{stem}{suffix}", entry["group"], package)
        name = f"packages.{package.name}"
        cases.append(Case(name, program, "job", refusals.pop(name, None)))

    assert not refusals, f"refusals.toml names unknown cases: {', '.join(refusals)}"
    return cases


def _read(name: str) -> dict[str, dict[str, Any]]:
    return tomllib.loads((HERE / name).read_text())
