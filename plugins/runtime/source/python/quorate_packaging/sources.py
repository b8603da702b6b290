"""Finds the local files of a worker by following its imports."""

import ast
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .ignored import IgnoredFiles, describe_needed
from .problems import Problem

_SKIPPED_FOLDERS = {"__pycache__", "node_modules", "site-packages"}
# A folder with one of these is a virtual environment or a cache.
_SKIPPED_MARKERS = ("pyvenv.cfg", "conda-meta", "CACHEDIR.TAG")
_SKIPPED_SUFFIXES = (".env", ".pyc", ".pyo", ".swp", "~")
# An import below one of these may never run, or may be expected to fail.
_GUARDS = (ast.If, ast.Try, ast.TryStar, ast.With, ast.Match)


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
        self.files: set[Path] = set()
        # The files that would be shipped if git did not ignore them.
        self.left_out: set[Path] = set()
        self._ignored = IgnoredFiles(entry)
        # Those that must succeed for the worker's code to run.
        self.imports: list[Import] = []
        # Whether each parsed file is sure to be needed.
        self._parsed: dict[Path, bool] = {}

    def add(self, file: Path, *, is_needed: bool) -> None:
        """Adds a module, its whole package, and all that they import."""
        pending = [(file, is_needed)]
        while pending:
            file, is_needed = pending.pop()
            if file in self._parsed and self._parsed[file] >= is_needed:
                continue
            if self.leaves_out(file):
                if is_needed:
                    raise Problem(describe_needed(file.relative_to(self.folder)))
                continue

            self._parsed[file] = is_needed
            self.files.add(file)

            if file.name == "__init__.py" and file.parent != self.folder:
                contents = set(_package_files(file.parent)) - self.files
                contents = {one for one in contents if not self.leaves_out(one)}
                self.files |= contents
                pending += [(one, False) for one in sorted(contents) if one.suffix == ".py"]
            pending += self._imported_by(file, is_needed)

    def leaves_out(self, file: Path) -> bool:
        """Returns whether git ignores a file, and remembers it if so."""
        if file in self._ignored:
            self.left_out.add(file)
        return file in self.left_out

    def _imported_by(self, file: Path, is_needed: bool) -> Iterator[tuple[Path, bool]]:
        name = file.relative_to(self.folder)
        try:
            tree = ast.parse(file.read_bytes(), str(name))
        except (SyntaxError, ValueError) as error:
            # A package's other files may be templates, or may never be imported.
            if is_needed:
                raise Problem(_describe_syntax_error(name, error)) from None
            return

        for statement, is_guarded in _import_statements(tree):
            is_sure = is_needed and not is_guarded
            for module, names in _targets(statement, name.parts[:-1]):
                modules = [module, *(f"{module}.{one}" for one in names)]
                local = {found for one in modules for found in self._files_of(one)}
                yield from ((found, is_sure) for found in sorted(local))
                if is_sure and module and not local:
                    self.imports.append(Import(module, names, f"{name}:{statement.lineno}"))

    def _files_of(self, module: str) -> Iterator[Path]:
        """The local files that importing a module runs."""
        path = self.folder
        for part in filter(None, module.split(".")):
            path /= part
            if (path / "__init__.py").is_file():
                yield path / "__init__.py"
            elif path.with_suffix(".py").is_file():
                yield path.with_suffix(".py")
                return
            elif not path.is_dir():
                return


def _import_statements(tree: ast.AST) -> Iterator[tuple[ast.Import | ast.ImportFrom, bool]]:
    """Yields each in the order of the file, with whether it is guarded."""
    pending = [(tree, False)]
    while pending:
        node, is_guarded = pending.pop()
        if isinstance(node, ast.Import | ast.ImportFrom):
            yield node, is_guarded
        is_guarded |= isinstance(node, _GUARDS)
        pending += [(child, is_guarded) for child in reversed(list(ast.iter_child_nodes(node)))]


def _targets(
    statement: ast.Import | ast.ImportFrom, package: tuple[str, ...]
) -> list[tuple[str, tuple[str, ...]]]:
    """The absolute name of each module, and the names that are taken from it."""
    names = tuple(alias.name for alias in statement.names)
    if isinstance(statement, ast.Import):
        return [(name, ()) for name in names]

    base = package[: len(package) + 1 - statement.level] if statement.level else ()
    return [(".".join(filter(None, [*base, statement.module])), names)]


def _package_files(package: Path) -> Iterator[Path]:
    real_package = package.resolve()
    for folder, children, names in os.walk(package):
        children[:] = [child for child in children if _is_shipped_folder(Path(folder, child))]
        for name in names:
            file = Path(folder, name)
            if name.startswith(".") or name.endswith(_SKIPPED_SUFFIXES) or not file.is_file():
                continue
            # A link may lead to a secret. One to a module is how projects share code.
            target = file.resolve()
            is_inside = target.is_relative_to(real_package) and not target.name.startswith(".")
            if is_inside or target.suffix == ".py":
                yield file


def _is_shipped_folder(folder: Path) -> bool:
    if folder.name.startswith(".") or folder.name in _SKIPPED_FOLDERS:
        return False
    return not any((folder / marker).exists() for marker in _SKIPPED_MARKERS)


def _describe_syntax_error(file: Path, error: Exception) -> str:
    if not isinstance(error, SyntaxError):
        return f"{file}: {error}"
    line = f"\n    {error.text.strip()}" if error.text else ""
    return f"{file}:{error.lineno or 1}: {type(error).__name__}: {error.msg}{line}"
