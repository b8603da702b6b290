"""Prints the reference of the Python client, from its syntax trees. Nothing is imported."""

import ast
import copy
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from pages import ROOT, slug

SOURCE = ROOT / "host/clients/python/src"
MODULES = [
    "quorate",
    "quorate.testing",
    "quorate.langgraph",
    "quorate.openai_agents",
    "quorate.pydantic_ai",
]
# These come first, and the other names follow in alphabetical order.
MAIN = ["Client", "AsyncClient", "Worker", "Job", "SessionState", "Session", "AsyncSession"]
WIDTH = 88

HEADER = """# Python client

<!-- Generated from host/clients/python/src. To update: docs/site/client-references -->

This page lists every public class and method of the package `quorate`. [Clients](../guides/clients.md) and
[Writing handlers](../guides/handlers.md) show how to use them."""

Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(frozen=True)
class Definition:
    file: Path
    name: str
    node: ast.stmt


@cache
def parse(file: Path) -> ast.Module:
    return ast.parse(file.read_text())


def module_file(path: Path) -> Path:
    return path / "__init__.py" if path.is_dir() else path.with_suffix(".py")


def name_of(node: ast.stmt) -> str:
    match node:
        case ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef():
            return node.name
        case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
            return name
    return ""


def statements(file: Path) -> list[ast.stmt]:
    """A package imports its names on first use, and lists them under `if TYPE_CHECKING`."""
    found: list[ast.stmt] = []
    for node in parse(file).body:
        if isinstance(node, ast.If) and file.name == "__init__.py":
            found += node.body
        else:
            found.append(node)
    return found


def resolve(file: Path, name: str) -> Definition | None:
    """Finds the definition of a name that a file uses, unless it is outside the package."""
    for node in reversed(statements(file)):
        if name_of(node) == name:
            return Definition(file, name, node)
        if isinstance(node, ast.ImportFrom) and node.level and node.module:
            origin = module_file(file.parents[node.level - 1].joinpath(*node.module.split(".")))
            for alias in node.names:
                if (alias.asname or alias.name) == name:
                    return resolve(origin, alias.name)
    return None


def exports(file: Path) -> list[Definition]:
    listed = resolve(file, "__all__")
    assert listed and isinstance(listed.node, ast.Assign), f"{file} has no __all__"

    found = []
    for name in ast.literal_eval(listed.node.value):
        definition = resolve(file, name)
        assert definition, f"{file} does not define {name}"
        found.append(definition)
    return found


def parameters(function: Function, file: Path) -> list[str]:
    arguments = function.args
    positional = [*arguments.posonlyargs, *arguments.args]
    missing: list[ast.expr | None] = [None] * (len(positional) - len(arguments.defaults))

    def written(argument: ast.arg, default: ast.expr | None = None) -> str:
        text = ast.unparse(argument)
        return f"{text} = {ast.unparse(value_of(default, file))}" if default else text

    parts = [written(*pair) for pair in zip(positional, [*missing, *arguments.defaults])]
    if arguments.posonlyargs:
        parts.insert(len(arguments.posonlyargs), "/")
    if arguments.vararg:
        parts.append(f"*{written(arguments.vararg)}")
    elif arguments.kwonlyargs:
        parts.append("*")
    parts += [written(*pair) for pair in zip(arguments.kwonlyargs, arguments.kw_defaults)]
    if arguments.kwarg:
        parts.append(f"**{written(arguments.kwarg)}")

    if parts[:1] == ["self"]:
        parts = parts[2:] if parts[1:2] == ["/"] else parts[1:]
    return parts


def value_of(default: ast.expr, file: Path) -> ast.expr:
    """Replaces a private constant with its value, or with `...` if that is no literal."""
    if not (isinstance(default, ast.Name) and default.id.startswith("_")):
        return default

    match resolve(file, default.id):
        case Definition(node=ast.Assign(value=ast.Constant() as literal)):
            return literal
    return ast.Constant(...)


def signature(function: Function, file: Path, class_name: str = "") -> str:
    if function.name == "__init__":
        start, end = f"{class_name}(", ")"
    else:
        keyword = "async def" if isinstance(function, ast.AsyncFunctionDef) else "def"
        start = f"{keyword} {function.name}("
        end = f") -> {ast.unparse(function.returns)}" if function.returns else ")"

    parts = parameters(function, file)
    line = start + ", ".join(parts) + end
    if len(line) <= WIDTH:
        return line
    return start + "\n" + "".join(f"    {part},\n" for part in parts) + end


def code(text: str) -> str:
    return f"```python\n{text.replace(chr(39), chr(34))}\n```"


def decorators(function: Function) -> set[str]:
    return {ast.unparse(decorator) for decorator in function.decorator_list}


def docstring(node: ast.Module | ast.ClassDef | Function) -> str:
    return ast.get_docstring(node) or ""


class Reference:
    def __init__(self) -> None:
        self.modules = {name: module_file(SOURCE.joinpath(*name.split("."))) for name in MODULES}
        self.public = {each.name for file in self.modules.values() for each in exports(file)}
        # The types that signatures name but that no module exports, as they are met.
        self.supporting: dict[str, Definition] = {}

    def paragraphs(self) -> Iterator[str]:
        yield HEADER
        for module, file in self.modules.items():
            if module != "quorate":
                yield f"## module {module}"
            yield docstring(parse(file))

            rank = {name: index for index, name in enumerate(MAIN)}
            for each in sorted(exports(file), key=lambda d: (rank.get(d.name, len(MAIN)), d.name)):
                yield from self.section(each)

        yield "## Supporting types"
        yield "The signatures above name these types. The package does not export them."
        written: set[str] = set()
        while pending := sorted(self.supporting.keys() - written):
            written.add(pending[0])
            yield from self.section(self.supporting[pending[0]])

    def section(self, definition: Definition) -> Iterator[str]:
        node = definition.node
        if isinstance(node, ast.ClassDef):
            yield from self.class_section(node, definition.file)
        elif isinstance(node, Function):
            yield f"## function {node.name}"
            yield from self.function(node, definition.file)
        else:
            yield f"## type {definition.name}"
            yield self.code(ast.unparse(node), definition.file)

    def code(self, text: str, file: Path) -> str:
        """Returns a fenced block, and notes the supporting types that it names."""
        for name in set(re.findall(r"\b[A-Z][a-z]\w+", text)) - self.public:
            definition = resolve(file, name)
            if definition and "= TypeVar(" not in ast.unparse(definition.node):
                self.supporting.setdefault(name, definition)
        return code(text)

    def function(self, node: Function, file: Path, class_name: str = "") -> Iterator[str]:
        yield self.code(signature(node, file, class_name), file)
        yield docstring(node)

    def members(self, node: ast.ClassDef, file: Path) -> dict[str, Definition]:
        """Returns a class's members, with those of its private bases."""
        found: dict[str, Definition] = {}
        for base in node.bases:
            parent = resolve(file, ast.unparse(base))
            if parent and parent.name not in self.public and isinstance(parent.node, ast.ClassDef):
                found |= self.members(parent.node, parent.file)

        # An implementation comes after its overloads, and so replaces them.
        return found | {name_of(each): Definition(file, name_of(each), each) for each in node.body}

    def class_section(self, node: ast.ClassDef, file: Path) -> Iterator[str]:
        members = self.members(node, file)
        constructor = members.get("__init__")
        public = [each for name, each in members.items() if name and not name.startswith("_")]

        yield f"## class {node.name}"
        yield docstring(node)

        bases = [
            name
            for name in map(ast.unparse, node.bases)
            if name in self.public or name.endswith(("Error", "Exception"))
        ]
        fields = [field(each.node) for each in public if isinstance(each.node, ast.AnnAssign)]
        if constructor:
            fields += attributes(constructor.node)
        if bases or fields:
            head = f"class {node.name}({', '.join(bases)})" if bases else f"class {node.name}"
            yield self.code("\n    ".join([f"{head}:" if fields else head, *fields]), file)

        if constructor and isinstance(constructor.node, Function) and is_callable(constructor.node):
            yield from self.function(constructor.node, constructor.file, node.name)
        yield wrapped_methods(public)

        # Without a docstring, a method of such a class is a hook that only its framework calls.
        extends_framework = any(
            name not in bases and not resolve(file, name.partition("[")[0])
            for name in map(ast.unparse, node.bases)
        )
        for member in public:
            if isinstance(member.node, Function) and (
                docstring(member.node) or not extends_framework
            ):
                yield from self.method(node.name, member.node, member.file)

    def method(self, class_name: str, node: Function, file: Path) -> Iterator[str]:
        # The class methods decode the API's records, for the library's own use.
        if "classmethod" in decorators(node):
            return

        yield f"### {class_name}.{node.name}"
        if decorators(node) & {"property", "cached_property"} and node.returns:
            yield self.code(f"{node.name}: {ast.unparse(node.returns)}", file)
            yield docstring(node)
        else:
            yield from self.function(node, file)


def field(node: ast.AnnAssign) -> str:
    shown = copy.copy(node)
    if isinstance(shown.value, ast.Call):
        shown.value = None
    return ast.unparse(shown)


def attributes(constructor: ast.stmt) -> list[str]:
    """Returns the public attributes that a constructor sets, with their types where it has them."""
    assert isinstance(constructor, Function)
    arguments = [*constructor.args.args, *constructor.args.kwonlyargs]
    types = {each.arg.lstrip("_"): each.annotation for each in arguments}

    names = {}
    for node in ast.walk(constructor):
        match node:
            case ast.AnnAssign(target=ast.Attribute(value=ast.Name(id="self"), attr=name)):
                types[name] = node.annotation
            case ast.Attribute(value=ast.Name(id="self"), attr=name, ctx=ast.Store()):
                names[name] = types.get(name)

    return [
        f"{name}: {ast.unparse(annotation)}" if annotation else name
        for name, annotation in names.items()
        if not name.startswith("_")
    ]


def is_callable(constructor: Function) -> bool:
    """Whether users call a constructor. One that takes a private name or type is the library's."""
    return not any(
        each.arg.startswith("_") or isinstance(each.annotation, ast.Constant)
        for each in constructor.args.args
    )


def wrapped_methods(members: list[Definition]) -> str:
    """Links the members that are written like `submit = _blocking(AsyncClient.submit)`."""
    found = []
    for member in members:
        match member.node:
            case ast.Assign(value=ast.Call(args=[ast.Attribute() as method])):
                found.append(f"[`{member.name}`](#{slug(ast.unparse(method))})")

    if not found:
        return ""
    return (
        "These methods block, and otherwise work like their `async` forms:\n"
        + ",\n".join(found)
        + "."
    )


if __name__ == "__main__":
    print("\n\n".join(paragraph for paragraph in Reference().paragraphs() if paragraph))
