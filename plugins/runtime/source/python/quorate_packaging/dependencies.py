"""Makes imports fail natively where they would fail in the sandbox, and explains why."""

import builtins
import os
import sys
import sysconfig
import traceback
from collections.abc import Sequence
from importlib.machinery import (
    BuiltinImporter,
    ExtensionFileLoader,
    FrozenImporter,
    ModuleSpec,
    PathFinder,
)
from importlib.util import spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import Any

from .problems import RUN_OUTSIDE

# The modules of the standard library that componentize-py's interpreter cannot import.
_MISSING = {
    *("_ctypes", "_hashlib", "_multiprocessing", "_posixsubprocess", "bz2", "compression.zstd"),
    *("ctypes", "curses", "doctest", "ensurepip", "fcntl", "grp", "idlelib", "lzma", "mmap"),
    *("msvcrt", "pdb", "pty", "pwd", "pydoc", "readline", "resource", "syslog", "termios"),
    *("tkinter", "tty", "turtle", "venv", "winreg", "winsound"),
}
# These can be imported, but hardly used.
UNUSABLE = {
    "aiohttp": "the sandbox has no sockets; httpx, requests and urllib work without them",
    "multiprocessing": "the sandbox has no processes",
    "subprocess": "the sandbox has no processes",
}
# Adding one of these to requirements.txt would only lead to the next refusal.
_KNOWN_NATIVE = {"numpy", "pandas", "pydantic", "pydantic_ai", "scipy", "torch"}

_STDLIB = sysconfig.get_path("stdlib")


class NativeModule(ModuleNotFoundError):
    """A package may catch this, and fall back to pure Python."""


class MissingStandardModule(ModuleNotFoundError):
    pass


def restrict(project: Path, packages: Path) -> None:
    """Hides what is installed on this machine, and all native code outside the standard library."""
    sys.path[:] = [str(project), str(packages), *filter(_is_standard, sys.path)]
    finders: list[Any] = [BuiltinImporter, FrozenImporter, _PureFinder()]
    sys.meta_path[:] = finders
    # A `.pth` file may have imported these.
    for name, module in list(sys.modules.items()):
        file = getattr(module, "__file__", None) or ""
        if "-packages" in file and not file.startswith(str(project)):
            del sys.modules[name]

    standard_import = builtins.__import__

    def checked_import(
        name: str, globals: Any = None, locals: Any = None, fromlist: Any = (), level: int = 0
    ) -> ModuleType:
        # This machine's standard library may need modules that the sandbox's does without.
        is_missing = level == 0 and (name in _MISSING or name.partition(".")[0] in _MISSING)
        if is_missing and globals and not _is_standard(globals.get("__file__") or _STDLIB):
            raise MissingStandardModule(f"No module named {name!r}", name=name)
        return standard_import(name, globals, locals, fromlist, level)

    vars(builtins)["__import__"] = checked_import


def _is_standard(path: str) -> bool:
    return path.startswith((_STDLIB, os.path.dirname(os.__file__))) and "-packages" not in path


class _PureFinder(PathFinder):
    @classmethod
    def find_spec(
        cls, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = super().find_spec(fullname, path, target)
        if not (spec and spec.origin and isinstance(spec.loader, ExtensionFileLoader)):
            return spec
        if _is_standard(spec.origin):
            return spec

        # mypyc and Cython leave the source beside its compiled form.
        folder, file = os.path.split(spec.origin)
        source = os.path.join(folder, file.partition(".")[0] + ".py")
        if os.path.isfile(source):
            return spec_from_file_location(fullname, source)
        raise NativeModule(f"No module named {fullname!r}", name=fullname)


def explain(error: BaseException, packages: Path) -> str | None:
    """Returns the cause and the way out, if an import has failed."""
    if not isinstance(error, ImportError):
        return None
    files = [Path(frame.filename) for frame in traceback.extract_tb(error.__traceback__)]
    inside = [file.relative_to(packages) for file in files if file.is_relative_to(packages)]
    importer = inside[0].parts[0].removesuffix(".py") if inside else None

    # Packages such as NumPy wrap the original error in their own.
    cause: BaseException | None = error
    while cause and not isinstance(cause, NativeModule | MissingStandardModule):
        cause = cause.__cause__ or cause.__context__

    if isinstance(cause, NativeModule):
        return _needs_native_code(importer or str(cause.name).partition(".")[0], cause.name)
    if isinstance(cause, MissingStandardModule):
        needed = f", which the package `{importer}` needs" if importer else ""
        lack = f"the sandbox's Python has no module `{cause.name}`{needed}"
        return f"{lack}. Do without it, or {RUN_OUTSIDE}"
    if not (isinstance(error, ModuleNotFoundError) and error.name):
        return None

    if error.name in _KNOWN_NATIVE:
        return _needs_native_code(error.name, None)
    return (
        f"there is no module `{error.name}`. Add its package to requirements.txt, or put the"
        " module beside the worker's file"
    )


def _needs_native_code(package: str, module: str | None) -> str:
    code = f"the native module `{module}`" if module else "native code"
    instead = "dataclasses" if package == "pydantic" else "a pure Python package"
    return (
        f"the package `{package}` needs {code}, which the sandbox cannot load."
        f" Use {instead} instead, or {RUN_OUTSIDE}"
    )
