"""Keeps compressed modules in the snapshot, because libraries import many of them on first use.

The folders of `sys.path` exist only at build time. A plugin's own folder is left out, since it may
hold files that its author does not mean to publish.
"""

import marshal
import os
import sys
import zlib
from collections.abc import Collection, Iterable, Iterator
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from types import CodeType, ModuleType

STDLIB = "/python"
# `quorate plugin build` leaves this file among the packages of `requirements.txt`.
PACKAGES = [root for root in sys.path if os.path.exists(f"{root}/.quorate-installed")]
# These need a screen, a terminal or processes, or are never imported.
SKIPPED = {
    *("__pycache__", "curses", "ensurepip", "idlelib", "pydoc_data", "tests", "tkinter"),
    *("turtledemo", "venv"),
}

# Compressed contents, and compressed code objects, by their path at build time.
files: dict[str, bytes] = {}
bytecode: dict[str, bytes] = {}
# Those that have a file, at any depth.
folders: set[str] = set()


def add_unimported_sources() -> None:
    """Adds what a plugin may still import. Bytecode would exceed its size limit."""
    imported = _imported()
    for path in _walk([STDLIB, os.path.dirname(__file__), *PACKAGES], {*SKIPPED, "_pyrepl"}):
        if path not in imported and (path.endswith(".py") or "/tzdata/zoneinfo/" in path):
            _add(path)


def add_compiled(roots: Iterable[str]) -> None:
    """Adds the source of every module, and the bytecode of those that are not imported yet."""
    imported = _imported()
    for path in _walk(roots, SKIPPED):
        if not path.endswith(".py"):
            continue

        if module := imported.get(path):
            # Tracebacks and `inspect` get the source from the loader.
            if module.__spec__ and module.__spec__.origin == path:
                module.__loader__ = module.__spec__.loader = Loader(module.__name__, path)
        else:
            code = compile(read(path), path, "exec", dont_inherit=True)
            bytecode[path] = zlib.compress(marshal.dumps(code))
        _add(path)


def install() -> None:
    sys.path_hooks.insert(0, Finder)
    sys.path_importer_cache.clear()


def read(path: str) -> bytes:
    if path in files:
        return zlib.decompress(files[path])
    with open(path, "rb") as file:
        return file.read()


def _imported() -> dict[str | None, ModuleType]:
    modules = [module for module in sys.modules.values() if isinstance(module, ModuleType)]
    return {vars(module).get("__file__"): module for module in modules}


def _walk(roots: Iterable[str], skipped: Collection[str]) -> Iterator[str]:
    for root in roots:
        for folder, children, names in os.walk(root):
            children[:] = sorted(child for child in children if child not in skipped)
            yield from (f"{folder}/{name}" for name in names)


def _add(path: str) -> None:
    files[path] = zlib.compress(read(path))
    while (path := os.path.dirname(path)) != "/":
        folders.add(path)


class Finder:
    """Stands for a folder of `sys.path`, or of a package."""

    def __init__(self, folder: str) -> None:
        if folder not in folders:
            raise ImportError("the archive has no such folder", path=folder)
        self._folder = folder

    def find_spec(self, name: str, target: ModuleType | None = None) -> ModuleSpec | None:
        stem = f"{self._folder}/{name.rpartition('.')[2]}"
        for file in (f"{stem}/__init__.py", f"{stem}.py"):
            if file in files:
                return spec_from_file_location(name, file, loader=Loader(name, file))
        if stem not in folders:
            return None

        portion = ModuleSpec(name, None)
        portion.submodule_search_locations = [stem]
        return portion

    def iter_modules(self, prefix: str = "") -> Iterator[tuple[str, bool]]:
        """For `pkgutil`."""
        for file in sorted(files):
            stem = file.removesuffix("/__init__.py").removesuffix(".py")
            folder, _, name = stem.rpartition("/")
            if folder == self._folder and stem != file:
                yield prefix + name, file.endswith("/__init__.py")


class Loader(SourceFileLoader):
    def get_data(self, path: str) -> bytes:
        return read(path)

    def get_code(self, fullname: str) -> CodeType:
        if self.path not in bytecode:
            return compile(read(self.path), self.path, "exec", dont_inherit=True)
        code: CodeType = marshal.loads(zlib.decompress(bytecode[self.path]))
        return code
