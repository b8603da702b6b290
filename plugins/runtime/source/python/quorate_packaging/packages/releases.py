"""One version of a package, and the choice among its files."""

import os
import re
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

Json = dict[str, Any]

_MINOR = 14
_PYODIDE = {"pyemscripten_2026_0_wasm32", "pyodide_2026_0_wasm32"}
# Building a local package may leave these behind.
_OUTPUTS = {"build", "dist", "node_modules", "target", "venv"}


def normalized(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def file_name(file: Json) -> str:
    return unquote(urlsplit(file.get("url") or file["path"]).path.rpartition("/")[2])


class Wheel:
    def __init__(self, file: Json) -> None:
        self.file = file
        pythons, self._abi, platforms = file_name(file).removesuffix(".whl").split("-")[-3:]
        self._platforms = set(platforms.split("."))

        # The latest version of Python 3 that the wheel names, if it is for CPython at all.
        minors = [re.fullmatch(r"(?:py|cp)3(\d*)", tag) for tag in pythons.split(".")]
        self.minor = max((int(found[1] or _MINOR) for found in minors if found), default=None)

    @property
    def _is_for_cpython(self) -> bool:
        if self.minor is None or self.minor > _MINOR:
            return False
        return self._abi in ("none", "abi3", f"cp3{self.minor}")

    @property
    def python_version(self) -> str:
        """One for which uv installs the wheel."""
        return f"3.{self.minor if self._abi.startswith('cp') else _MINOR}"

    @property
    def is_pure(self) -> bool:
        return self._is_for_cpython and "any" in self._platforms

    @property
    def is_pyodide(self) -> bool:
        is_current = self.python_version == f"3.{_MINOR}"
        return self._is_for_cpython and is_current and bool(self._platforms & _PYODIDE)

    @property
    def is_linux(self) -> bool:
        """Every machine picks the same platform, and so makes the same packages."""
        platforms = (re.fullmatch(r"(many)?linux.*_x86_64", tag) for tag in self._platforms)
        return self._is_for_cpython and any(platforms)


@dataclass(frozen=True)
class Release:
    # An entry of pylock.toml (PEP 751), with absolute paths.
    entry: Json
    # Whether the project asks for the package itself.
    is_direct: bool

    @property
    def name(self) -> str:
        return str(self.entry["name"])

    def __str__(self) -> str:
        return f"{self.name} {self.entry.get('version', '')}".rstrip()

    @cached_property
    def wheels(self) -> list[Wheel]:
        if (archive := self.entry.get("archive")) and file_name(archive).endswith(".whl"):
            return [Wheel(archive)]
        return [Wheel(file) for file in self.entry.get("wheels", [])]

    @cached_property
    def wheel(self) -> Wheel | None:
        """The best one. A wheel for Linux is of use only if its package can do without native code."""
        latest_first = sorted(self.wheels, key=lambda wheel: wheel.minor or 0, reverse=True)
        candidates = [
            *(wheel for wheel in latest_first if wheel.is_pure),
            *(wheel for wheel in latest_first if wheel.is_pyodide),
            *(wheel for wheel in latest_first if wheel.is_linux),
        ]
        return candidates[0] if candidates else None

    @cached_property
    def local_files(self) -> list[Path]:
        """The files of a package that is a folder on this machine."""
        if "directory" not in self.entry:
            return []

        found = []
        for folder, children, names in os.walk(self.entry["directory"]["path"]):
            children[:] = sorted(child for child in children if _is_source(Path(folder, child)))
            files = (Path(folder, name) for name in sorted(names) if not name.startswith("."))
            found += [file for file in files if file.is_file()]
        return found


def _is_source(folder: Path) -> bool:
    if folder.name.startswith(".") or folder.name.endswith((".egg-info", "__pycache__")):
        return False

    # Inside a package, such a folder is data that the wheel may have.
    is_output = folder.name in _OUTPUTS or (folder / "pyvenv.cfg").exists()
    return not is_output or any((one / "__init__.py").exists() for one in (folder, *folder.parents))
