"""Finds the local files of a worker by following its imports.

Files go by their names in the deployment, which are relative to the folder that has the worker.
"""

import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

from quorate_sandbox import syntax

from .ignored import IgnoredFiles, describe_needed
from .problems import Problem

_SKIPPED_FOLDERS = {"__pycache__", "node_modules", "site-packages"}
# A folder with one of these is a virtual environment or a cache.
_SKIPPED_MARKERS = ("pyvenv.cfg", "conda-meta", "CACHEDIR.TAG")
_SKIPPED_SUFFIXES = (".env", ".pyc", ".pyo", ".swp", "~")
# The modules that an import of any name may add. A folder with more is not the worker's alone.
_GUESSED_MAX = 500

_TOP = Path()


@dataclass(frozen=True)
class Import:
    """An import of a module that is not local."""

    module: str
    names: tuple[str, ...]
    # Such as `worker.py:3`.
    place: str


class Sources:
    def __init__(self, entry: Path) -> None:
        self.folder = entry.parent
        # Where the project's own package is, if the worker imports it as an installed one.
        self.package_root: Path | None = None
        # Reads a file that this Python cannot parse.
        self.read_newer: Callable[[bytes], syntax.Facts] = syntax.read

        self.files: set[Path] = set()
        # The files that would be shipped if git did not ignore them.
        self.left_out: set[Path] = set()
        # Those that must succeed for the worker's code to run.
        self.imports: list[Import] = []
        # The places that import a module whose name could be anything.
        self.computed_imports: list[str] = []
        self.guessed: set[Path] = set()
        self.uses_client = False

        self._ignored = IgnoredFiles(entry)
        # Whether each parsed file is sure to be needed.
        self._parsed: dict[Path, bool] = {}

    def locate(self, name: Path) -> Path:
        root = self.package_root
        is_beside_worker = not name.parts or (self.folder / name.parts[0]).exists()
        return self.folder / name if is_beside_worker or not root else root / name

    def add(self, name: Path, *, is_needed: bool) -> None:
        """Adds a module, its whole package, and all that they import."""
        pending = [(name, is_needed)]
        while pending:
            name, is_needed = pending.pop()
            if name in self._parsed and self._parsed[name] >= is_needed:
                continue
            if self.leaves_out(name):
                if is_needed:
                    raise Problem(describe_needed(name))
                continue

            self._parsed[name] = is_needed
            self.files.add(name)

            if name.name == "__init__.py" and name.parent != _TOP:
                contents = set(self._package_files(name.parent)) - self.files
                contents = {one for one in contents if not self.leaves_out(one)}
                self.files |= contents
                pending += [(one, False) for one in sorted(contents) if one.suffix == ".py"]
            pending += self._imported_by(name, is_needed)

    def is_ignored(self, name: Path) -> bool:
        return self.locate(name) in self._ignored

    def leaves_out(self, name: Path) -> bool:
        """Returns whether git ignores a file, and remembers it if so."""
        if self.is_ignored(name):
            self.left_out.add(name)
        return name in self.left_out

    def is_visible(self, name: Path) -> bool:
        """Whether a file or folder could be the worker's own."""
        folders = (self.locate(folder) for folder in [name, *name.parents[:-1]])
        return name == _TOP or all(map(_is_shipped_folder, folders))

    def modules_in(self, folder: Path) -> Iterator[tuple[str, Path]]:
        """Yields the name of each module, package and namespace package, with its file or folder."""
        location = self.locate(folder)
        for child in sorted(location.iterdir()) if location.is_dir() else []:
            is_module = child.suffix == ".py" and child.stem.isidentifier() and child.is_file()
            is_package = child.name.isidentifier() and child.is_dir() and _is_shipped_folder(child)
            if is_module or is_package:
                yield child.stem, folder / child.name

    def _imported_by(self, name: Path, is_needed: bool) -> Iterator[tuple[Path, bool]]:
        source = self.locate(name).read_bytes()
        facts = syntax.read(source)
        if facts["error"]:
            facts = self.read_newer(source)
        # A package's other files may be templates, or may never be imported.
        if facts["error"] and is_needed:
            raise Problem(f"{name}{facts['error']}")
        self.uses_client |= facts["uses_client"]

        for statement in facts["imports"]:
            module = _absolute(statement["module"], name.parts[:-1])
            names = tuple(statement["names"])
            place = f"{name}:{statement['line']}"
            is_sure = is_needed and not statement["is_guarded"]

            if "*" in module:
                yield from ((found, False) for found in self._guess(module, place))
                continue

            modules = [module, *(f"{module}.{one}" for one in names)]
            local = {found for one in modules for found in self._files_of(one)}
            yield from ((found, is_sure) for found in sorted(local))
            if is_sure and module and not local:
                self.imports.append(Import(module, names, place))

            # A namespace package is imported by itself in order to search it.
            for whole in modules[1:] or modules:
                folder = Path(*whole.split("."))
                if whole and not self.locate(folder / "__init__.py").exists():
                    inside = (it for _, it in self.modules_in(folder) if it.suffix == ".py")
                    yield from ((found, False) for found in inside)

    def _files_of(self, module: str) -> Iterator[Path]:
        """The local files that importing a module runs."""
        name = _TOP
        for part in filter(None, module.split(".")):
            name /= part
            if self.locate(name / "__init__.py").is_file():
                yield name / "__init__.py"
            elif self.locate(name.with_suffix(".py")).is_file():
                yield name.with_suffix(".py")
                return
            elif not self.locate(name).is_dir():
                return

    def _guess(self, pattern: str, place: str) -> set[Path]:
        """The local files that an import of a name with computed parts may run."""
        *known, _rest = pattern.partition("*")[0].split(".")
        found = set(self._files_of(".".join(known)))

        pending = [(known, Path(*known))]
        while pending:
            package, folder = pending.pop()
            for stem, name in self.modules_in(folder):
                module = ".".join([*package, stem])
                if fnmatchcase(module, pattern):
                    found.update(self._files_of(module))
                is_folder = name.suffix != ".py" and not self.locate(name).is_symlink()
                if is_folder and module.startswith(pattern.partition("*")[0]):
                    pending.append(([*package, stem], name))

            if len(found) > _GUESSED_MAX and pattern.startswith("*"):
                raise Problem(
                    f"{place}: this may import any of more than {_GUESSED_MAX} local modules;"
                    ' start the name with that of their package, as in f"tools.{name}"'
                )

        if pattern.startswith("*"):
            self.computed_imports.append(place)
            self.guessed |= found - self.files
        return found

    def _package_files(self, package: Path) -> Iterator[Path]:
        location = self.locate(package)
        real_package = location.resolve()
        for folder, children, names in os.walk(location):
            children[:] = [child for child in children if _is_shipped_folder(Path(folder, child))]
            for name in names:
                file = Path(folder, name)
                if name.startswith(".") or name.endswith(_SKIPPED_SUFFIXES) or not file.is_file():
                    continue
                # A link may lead to a secret. One to a module is how projects share code.
                target = file.resolve()
                is_inside = target.is_relative_to(real_package) and not target.name.startswith(".")
                if is_inside or target.suffix == ".py":
                    yield package / file.relative_to(location)


def _absolute(module: str, package: tuple[str, ...]) -> str:
    name = module.lstrip(".")
    level = len(module) - len(name)
    base = package[: len(package) + 1 - level] if level else ()
    return ".".join(filter(None, [*base, name]))


def _is_shipped_folder(folder: Path) -> bool:
    if folder.name.startswith(".") or folder.name in _SKIPPED_FOLDERS:
        return False
    return not any(os.path.exists(folder / marker) for marker in _SKIPPED_MARKERS)
