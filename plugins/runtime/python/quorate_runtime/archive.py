"""Keeps compressed sources in the snapshot, because libraries import many modules on first use.

The folders of `sys.path` exist only at build time. The project's own folder is left out, since it
may hold files that its author does not mean to publish.
"""

import os
import sys
import zlib
from collections.abc import Sequence
from importlib.abc import SourceLoader
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location
from types import ModuleType

STDLIB = "/python"
# `quorate plugin build` leaves this file among the packages of `requirements.txt`.
PACKAGES = [root for root in sys.path if os.path.exists(f"{root}/.quorate-installed")]
# These need a screen, a terminal or processes, or are never imported.
SKIPPED = {
    *("__pycache__", "_pyrepl", "curses", "ensurepip", "idlelib", "pydoc_data", "tests"),
    *("tkinter", "turtledemo", "venv"),
}

# Compressed contents, by their path at build time.
files: dict[str, bytes] = {}


def install() -> None:
    modules = [module for module in sys.modules.values() if type(module) is ModuleType]
    imported = {vars(module).get("__file__") for module in modules}

    for root in (STDLIB, os.path.dirname(__file__), *PACKAGES):
        for folder, children, names in os.walk(root):
            children[:] = sorted(set(children) - SKIPPED)
            for path in (f"{folder}/{name}" for name in names):
                if path not in imported and (path.endswith(".py") or "/tzdata/zoneinfo/" in path):
                    files[path] = zlib.compress(read(path))

    sys.meta_path.append(Finder())


def read(path: str) -> bytes:
    if path in files:
        return zlib.decompress(files[path])
    with open(path, "rb") as file:
        return file.read()


class Finder:
    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        for folder in sys.path if path is None else path:
            stem = f"{folder}/{name.rpartition('.')[2]}"
            for file in (f"{stem}/__init__.py", f"{stem}.py"):
                if file in files:
                    return spec_from_file_location(name, file, loader=Loader(file))
        return None


class Loader(SourceLoader):
    def __init__(self, path: str) -> None:
        self._path = path

    def get_filename(self, fullname: str) -> str:
        return self._path

    def get_data(self, path: str) -> bytes:
        return read(path)
