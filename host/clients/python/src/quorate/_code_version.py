"""Derives a worker's default version from the application's code.

The application is every module outside the standard library and the installed packages, and also
the packages that define the handlers. Only contents count, so each copy has the same version.
"""

import functools
import hashlib
import inspect
import re
import sys
import sysconfig
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any

_DIGITS = 16
_PACKAGE_FOLDERS = {"site-packages", "dist-packages"}
# Finds the imports inside functions too, at a hundredth of the cost of parsing the file.
_IMPORT = re.compile(
    r"^[ \t]*(?:from[ \t]+([\w.]+)[ \t]+)?import[ \t]+(\([^)]*\)|(?:.*\\\n)*.*)", re.MULTILINE
)
_COMMENT_OR_ALIAS = re.compile(r"#.*|\bas\s+\w+")


def of_handlers(handlers: Iterable[Callable[..., object]]) -> str:
    functions = [_innermost(handler) for handler in handlers]
    sources = _Sources({getattr(one, "__module__", None) or "" for one in functions})
    parts: set[str] = set()
    # `runpy` and some loaders leave a handler's module out of `sys.modules`.
    files: list[Path] = []

    for function in functions:
        if not isinstance(function, FunctionType):
            continue
        code = function.__code__
        # One file may have several versions of a handler.
        parts.add(f"{code.co_qualname}:{code.co_firstlineno}")
        if "__file__" in function.__globals__ and Path(code.co_filename).is_file():
            files.append(Path(code.co_filename))
        else:
            parts.update(map(_describe_code, _reachable_code(function)))

    text = "\n".join(sorted(parts | sources.read(files)))
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()[:_DIGITS]


def _innermost(handler: Any) -> Any:
    while isinstance(handler := inspect.unwrap(handler), functools.partial):
        handler = handler.func
    return getattr(handler, "__func__", handler)


class _Sources:
    """The application's loaded modules, and those that it has yet to import."""

    def __init__(self, handler_modules: set[str]) -> None:
        self._own_packages = {name.partition(".")[0] for name in handler_modules}
        self._own_packages -= {"__main__", __package__, *sys.stdlib_module_names}
        libraries = sysconfig.get_path("stdlib"), sysconfig.get_path("platstdlib")
        self._libraries = [*map(Path, libraries), Path(__file__).parent]
        self._looked_up: set[str] = set()

    def read(self, further: list[Path]) -> set[str]:
        """Returns the digest of each file."""
        pending = [*self._loaded(), *further]
        digests: dict[Path, str] = {}
        while pending:
            if (file := pending.pop()) in digests:
                continue
            with suppress(OSError):
                # Text mode gives a checkout with other line endings the same version.
                source = file.read_text("utf-8", "backslashreplace")
                digests[file] = hashlib.sha256(source.encode()).hexdigest()
                pending += self._imported(file, source)
        return set(digests.values())

    def _loaded(self) -> Iterator[Path]:
        for name, module in sys.modules.copy().items():
            if name.partition(".")[0] in sys.stdlib_module_names:
                continue
            # Reading an attribute of a lazy module would load it.
            is_module = issubclass(type(module), ModuleType)
            file = (
                object.__getattribute__(module, "__dict__").get("__file__") if is_module else None
            )
            if isinstance(file, str) and file.endswith(".py") and self._is_own(name, Path(file)):
                yield Path(file)

    def _is_own(self, module: str, path: Path) -> bool:
        if module.partition(".")[0] in self._own_packages:
            return True
        is_installed = not _PACKAGE_FOLDERS.isdisjoint(path.parts)
        return not (is_installed or any(map(path.is_relative_to, self._libraries)))

    def _imported(self, file: Path, source: str) -> Iterator[Path]:
        for origin, listed in _IMPORT.findall(source):
            for name in re.findall(r"[\w.]+|\*", _COMMENT_OR_ALIAS.sub("", listed)):
                module = f"{origin}.{name}" if origin else name
                level = len(origin) - len(origin.lstrip("."))
                if 0 < level <= len(file.parents):
                    yield from _files_of(module.lstrip("."), file.parents[level - 1])
                else:
                    yield from self._find(module)

    def _find(self, module: str) -> Iterator[Path]:
        package = module.partition(".")[0]
        if module in self._looked_up or module in sys.modules or package in sys.stdlib_module_names:
            return

        self._looked_up.add(module)
        for folder in map(Path, sys.path):
            if self._is_own(module, folder):
                yield from _files_of(module, folder)


def _files_of(module: str, folder: Path) -> Iterator[Path]:
    """The files below `folder` that importing a dotted name would run."""
    for part in module.split("."):
        folder /= part
        for file in (folder / "__init__.py", folder.parent / f"{part}.py"):
            if file.is_file():
                yield file
        if not folder.is_dir():
            return


def _reachable_code(handler: FunctionType) -> Iterator[CodeType]:
    """A notebook has no file, so the code of the handler and of its neighbours stands for one."""
    yield handler.__code__
    for value in list(handler.__globals__.values()):
        members = vars(value).values() if issubclass(type(value), type) else [value]
        for member in members:
            if type(member) is FunctionType and member.__globals__ is handler.__globals__:
                yield member.__code__


def _describe_code(code: CodeType) -> str:
    def describe(constant: object) -> str:
        if isinstance(constant, CodeType):
            return _describe_code(constant)
        # The order of a set differs between processes.
        return repr(sorted(map(repr, constant)) if isinstance(constant, frozenset) else constant)

    return f"{code.co_code.hex()} {code.co_names} {[*map(describe, code.co_consts)]}"
