"""Finds out whether a worker uses a `Client`, and so needs the grant `api`."""

import ast
from collections.abc import Iterable
from pathlib import Path

_CLIENTS = {"Client", "AsyncClient"}


def uses_client(files: Iterable[Path]) -> bool:
    """`files` are the worker's own, and those of its packages."""
    sources = (file.read_bytes() for file in files if file.suffix == ".py")
    return any(b"quorate" in source and _names_client(source) for source in sources)


def _names_client(source: bytes) -> bool:
    try:
        nodes = list(ast.walk(ast.parse(source)))
    except (SyntaxError, ValueError):
        # A package's other files may be templates.
        return False

    imports = (alias for node in nodes if isinstance(node, ast.Import) for alias in node.names)
    library = {alias.asname or "quorate" for alias in imports if _is_library(alias.name)}
    return any(_takes_client(node, library) for node in nodes)


def _takes_client(node: ast.AST, library: set[str]) -> bool:
    """`library` has the names under which the file has imported the library."""
    match node:
        case ast.ImportFrom(module=str(module), names=names) if _is_library(module):
            return any(alias.name in {*_CLIENTS, "*"} for alias in names)
        case ast.Attribute(value=ast.Name(id=name), attr=attribute):
            return name in library and attribute in _CLIENTS
        case _:
            return False


def _is_library(module: str) -> bool:
    return module.partition(".")[0] == "quorate"
