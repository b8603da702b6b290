"""Finds the imports of a source file, and whether it uses a `Client`.

The packaging scripts use this too. They ask the sandbox only about syntax that their Python lacks.
"""

import ast
import re
from collections import Counter
from collections.abc import Iterator
from typing import TypedDict

# An import below one of these may never run, or may be expected to fail.
_GUARDS = (ast.If, ast.Try, ast.TryStar, ast.With, ast.Match)
_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)
_IMPORTERS = {"import_module", "__import__"}
_CLIENTS = {"Client", "AsyncClient"}
# A field of `%` or of `str.format`.
_FIELD = re.compile(r"%(\(\w+\))?[sd]|\{[^}]*\}")


class Import(TypedDict):
    # A relative name starts with dots. A `*` stands for a part that is computed.
    module: str
    names: list[str]
    line: int
    is_guarded: bool


class Facts(TypedDict):
    imports: list[Import]
    uses_client: bool
    # Follows the file's name in the message about a syntax error.
    error: str | None


def read(source: bytes) -> Facts:
    try:
        tree = ast.parse(source)
    except SyntaxError as error:
        line = f"\n    {error.text.strip()}" if error.text else ""
        message = f":{error.lineno or 1}: {type(error).__name__}: {error.msg}{line}"
        return Facts(imports=[], uses_client=False, error=message)
    except ValueError as error:
        return Facts(imports=[], uses_client=False, error=f": {error}")

    uses_client = b"quorate" in source and _names_client(list(ast.walk(tree)))
    return Facts(imports=list(_imports(tree)), uses_client=uses_client, error=None)


def _imports(tree: ast.AST) -> Iterator[Import]:
    """Yields each in the order of the file."""
    pending = [(tree, False, tree)]
    while pending:
        node, is_guarded, scope = pending.pop()
        match node:
            case ast.Import(names=aliases):
                for alias in aliases:
                    yield Import(
                        module=alias.name, names=[], line=node.lineno, is_guarded=is_guarded
                    )
            case ast.ImportFrom(module=module, names=aliases, level=level):
                module = "." * level + (module or "")
                names = [alias.name for alias in aliases]
                yield Import(module=module, names=names, line=node.lineno, is_guarded=is_guarded)
            case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)) if name in _IMPORTERS:
                pattern = _imported_by(node, scope)
                # Loading the file shows what its top level imports.
                if pattern and (scope is not tree or not pattern.startswith("*")):
                    yield Import(module=pattern, names=[], line=node.lineno, is_guarded=True)

        is_guarded |= isinstance(node, _GUARDS)
        scope = node if isinstance(node, _FUNCTIONS) else scope
        children = reversed(list(ast.iter_child_nodes(node)))
        pending += [(child, is_guarded, scope) for child in children]


def _imported_by(call: ast.Call, scope: ast.AST) -> str | None:
    arguments = dict(zip(("name", "package"), call.args, strict=False))
    arguments |= {keyword.arg: keyword.value for keyword in call.keywords if keyword.arg}
    if "name" not in arguments:
        return None

    values = _only_values(scope)
    name = _pattern(arguments["name"], values)
    if name.startswith(".") and "package" in arguments:
        return _pattern(arguments["package"], values) + name
    return name


def _only_values(scope: ast.AST) -> dict[str, ast.expr]:
    """The values of the variables that are bound just once."""
    bindings: Counter[str] = Counter()
    values = {}
    for node in ast.walk(scope):
        match node:
            case ast.Name(id=name, ctx=ast.Store()) | ast.arg(arg=name):
                bindings[name] += 1
            case ast.Assign(targets=[ast.Name(id=name)], value=value):
                values[name] = value
    return {name: value for name, value in values.items() if bindings[name] == 1}


def _pattern(node: ast.expr, values: dict[str, ast.expr]) -> str:
    match node:
        case ast.Constant(value=str(text)):
            return text
        case ast.Name(id="__name__" | "__package__"):
            return ""
        case ast.Name(id=name) if name in values:
            return _pattern(values[name], {key: it for key, it in values.items() if key != name})
        case ast.FormattedValue(value=value):
            return _pattern(value, values)
        case ast.JoinedStr(values=parts):
            return "".join(_pattern(part, values) for part in parts)
        case ast.BinOp(left=left, op=ast.Add(), right=right):
            return _pattern(left, values) + _pattern(right, values)
        case ast.BinOp(left=text, op=ast.Mod()) | ast.Call(func=ast.Attribute(text, "format")):
            return _FIELD.sub("*", _pattern(text, values))
        case _:
            return "*"


def _names_client(nodes: list[ast.AST]) -> bool:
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
