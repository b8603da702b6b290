"""Finds the file that lists a worker's packages, and the files on which its meaning may depend."""

import os
import re
import tomllib
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from ..problems import Problem

REQUIREMENTS = "requirements.txt"
PYPROJECT = "pyproject.toml"
UV_LOCK = "uv.lock"
# These have the same form, as far as names and versions go.
OTHER_LOCKS = ("poetry.lock", "pdm.lock")

_METADATA = (PYPROJECT, "setup.py", "setup.cfg")
_NOT_A_PATH = re.compile(r"[\s=@;\"']+|\[[^\]]*\]|file:(?://)?|(?<!\S)-[rcef]")


@dataclass(frozen=True)
class Project:
    manifest: Path

    @property
    def folder(self) -> Path:
        return self.manifest.parent

    @property
    def is_requirements(self) -> bool:
        return self.manifest.name == REQUIREMENTS

    @cached_property
    def workspace(self) -> Path:
        """The folder that has the lock, if there is one."""
        roots = (folder for folder in [self.folder, *self.folder.parents] if _members(folder))
        root = next(roots, self.folder)
        return root if self.folder in _members(root) else self.folder

    @property
    def package_root(self) -> Path | None:
        """The folder from which an editable installation of the project would import it."""
        settings = read_toml(self.folder / PYPROJECT)
        is_package = (
            settings.get("tool", {}).get("uv", {}).get("package", "build-system" in settings)
        )
        if not is_package:
            return None
        return self.folder / "src" if (self.folder / "src").is_dir() else self.folder

    @cached_property
    def requirement_files(self) -> list[Path]:
        return [path for path in self._mentioned if path.is_file() and not _is_archive(path)]

    @cached_property
    def inputs(self) -> list[Path]:
        """Some of these may not exist."""
        found = {*self._mentioned, self.folder / PYPROJECT, self.folder / "uv.toml"}
        if not self.is_requirements:
            found.update(self.workspace / name for name in (PYPROJECT, "uv.toml", UV_LOCK))
            found.update(self.folder / name for name in OTHER_LOCKS)
            found.update(member / PYPROJECT for member in _members(self.workspace))

        for folder in [path for path in found if path.is_dir()]:
            found.remove(folder)
            found.update(folder / name for name in _METADATA)
            found.update(filter(_is_archive, folder.iterdir()))
        return sorted(found)

    @cached_property
    def _mentioned(self) -> list[Path]:
        """The manifest, and each path that it names. Only uv knows which of those matter."""
        found = [self.manifest]
        for file in found:
            if file == self.manifest or (self.is_requirements and _may_be_requirements(file)):
                found += [path for path in _paths_in(file, self.folder) if path not in found]
        return found


def places(beside: Path, cwd: Path) -> list[Path]:
    """The manifests that a user is likely to add."""
    return [folder / name for name in (REQUIREMENTS, PYPROJECT) for folder in (beside, cwd)]


def find(beside: Path, cwd: Path) -> Project | None:
    """`beside` is the folder of the worker's file."""
    for folder in (beside, cwd):
        if (folder / REQUIREMENTS).is_file():
            return Project(folder / REQUIREMENTS)

    for folder in (beside, *beside.parents, cwd):
        settings = read_toml(folder / PYPROJECT)
        # Some of these files only configure a linter.
        if "project" in settings or "poetry" in settings.get("tool", {}):
            return Project(folder / PYPROJECT)
    return None


def read_toml(file: Path) -> dict[str, Any]:
    try:
        return tomllib.loads(file.read_text("utf-8")) if file.is_file() else {}
    except ValueError as error:
        raise Problem(f"{file} is not valid TOML: {error}") from None


def text_of(file: Path) -> str:
    data = file.read_bytes()
    # PowerShell redirects `pip freeze` as UTF-16.
    is_wide = data.startswith((b"\xff\xfe", b"\xfe\xff"))
    return data.decode("utf-16" if is_wide else "utf-8-sig", "replace")


def _members(root: Path) -> list[Path]:
    """The folders of the uv workspace that `root` defines."""
    workspace = read_toml(root / PYPROJECT).get("tool", {}).get("uv", {}).get("workspace")
    if workspace is None:
        return []

    def matching(field: str) -> set[Path]:
        patterns = (pattern for pattern in workspace.get(field, []) if pattern.strip("./"))
        return {path.resolve() for pattern in patterns for path in root.glob(pattern)}

    return sorted({root, *(matching("members") - matching("exclude"))})


def _paths_in(file: Path, project: Path) -> Iterator[Path]:
    uncommented = re.sub(r"(?m)(^|\s)#.*", "", text_of(file))
    for word in sorted(set(filter(None, _NOT_A_PATH.split(uncommented)))):
        for path in (file.parent / word, project / word):
            with suppress(OSError, ValueError):
                if path.exists():
                    yield Path(os.path.abspath(path))


def _is_archive(path: Path) -> bool:
    return path.name.endswith((".whl", ".tar.gz", ".zip"))


def _may_be_requirements(path: Path) -> bool:
    return path.is_file() and not _is_archive(path)
