"""Tells whether a package works without its native modules, without running any of its code.

It does if each of them has its source beside it, or is imported under a handler of `ImportError`,
as the accelerators of PyYAML and MarkupSafe are.
"""

import ast
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

_CAUGHT = {"ImportError", "ModuleNotFoundError", "Exception", "BaseException"}


def module_of(file: Path) -> str:
    """`file` is relative to the folder of the packages."""
    parts = [*file.parent.parts, file.name.partition(".")[0]]
    return ".".join(parts).removesuffix(".__init__")


def needed_module(folder: Path, native_files: list[Path]) -> str | None:
    """Returns a native module that the packages in `folder` cannot do without."""
    sources = {module_of(file.relative_to(folder)): file for file in folder.rglob("*.py")}
    # mypyc puts the code of all compiled modules in one library.
    native = {module_of(file) for file in native_files if "__mypyc" not in file.name}

    # For each module: those whose import fails with it, and whether any survives its failure.
    importers: dict[str, set[str]] = {}
    optional: set[str] = set()
    for name, file in sources.items():
        for imported, is_guarded in _imports_of(name, file):
            if is_guarded:
                optional.add(imported)
            else:
                importers.setdefault(imported, set()).add(name)

    for module in sorted(native - sources.keys()):
        broken = [module]
        for one in broken:
            broken += importers.get(one, set()).difference(broken)

        is_essential = any("." not in one and not one.startswith("_") for one in broken)
        if is_essential or optional.isdisjoint(broken):
            return module
    return None


def _imports_of(module: str, file: Path) -> Iterator[tuple[str, bool]]:
    """Yields the imports that are guarded, and those that run with the module."""
    package = module.split(".") if file.name == "__init__.py" else module.split(".")[:-1]
    pending: list[tuple[ast.AST, bool, bool]] = []
    with suppress(SyntaxError, ValueError):
        pending.append((ast.parse(file.read_bytes()), False, False))

    while pending:
        node, is_guarded, is_later = pending.pop()
        if is_guarded or not is_later:
            yield from ((name, is_guarded) for name in _targets(node, package))

        guarded = _guarded_by(node)
        is_later |= isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        is_later |= isinstance(node, ast.If) and "TYPE_CHECKING" in ast.unparse(node.test)
        for child in ast.iter_child_nodes(node):
            if not isinstance(child, ast.expr):
                pending.append((child, is_guarded or child in guarded, is_later))


def _targets(node: ast.AST, package: list[str]) -> list[str]:
    match node:
        case ast.Import(names=aliases):
            return [alias.name for alias in aliases]
        case ast.ImportFrom(module=module, names=aliases, level=level):
            base = package[: len(package) + 1 - level] if level else []
            name = ".".join(filter(None, [*base, module]))
            return [name, *(f"{name}.{alias.name}" for alias in aliases)]
        case _:
            return []


def _guarded_by(node: ast.AST) -> list[ast.stmt]:
    match node:
        case ast.Try(body=body, handlers=handlers, orelse=orelse) if any(map(_recovers, handlers)):
            return [*body, *orelse]
        case ast.With(body=body, items=items) if any(map(_names_import_error, items)):
            return body
        case _:
            return []


def _recovers(handler: ast.ExceptHandler) -> bool:
    catches = handler.type is None or _names_import_error(handler.type)
    return catches and not isinstance(handler.body[-1], ast.Raise)


def _names_import_error(node: ast.AST) -> bool:
    return any(isinstance(one, ast.Name) and one.id in _CAUGHT for one in ast.walk(node))
