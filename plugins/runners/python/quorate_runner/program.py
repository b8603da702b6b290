"""Compiles the source as the body of an async function, so that `await` and `return` work.

The function declares all its variables global, so they behave as those of a module do.
"""

import __future__

import ast
import linecache
from collections.abc import Coroutine
from types import CodeType, FunctionType
from typing import Any

FILE = "<code>"

# A value, and the line that has returned it.
Returned = tuple[object, int]


def load(source: str, variables: dict[str, Any]) -> Coroutine[Any, Any, Returned | None]:
    linecache.cache[FILE] = (len(source), None, source.splitlines(keepends=True), FILE)
    body = ast.parse(source, FILE).body
    flags = _take_future_imports(body)

    if body:
        _return_last_expression(body)
        # With a `return`, the compiler rejects a `yield` instead of making a generator.
        body.append(ast.copy_location(ast.Return(None), body[-1]))
    _adapt_block(body)

    code = _compile_function(body, flags)
    if names := [*code.co_varnames, *code.co_cellvars]:
        code = _compile_function([ast.fix_missing_locations(ast.Global(names)), *body], flags)

    coroutine: Coroutine[Any, Any, Returned | None] = FunctionType(code, variables)()
    return coroutine


def _take_future_imports(body: list[ast.stmt]) -> int:
    flags = 0
    for statement in body[:]:
        if isinstance(statement, ast.ImportFrom) and statement.module == "__future__":
            body.remove(statement)
            if any(alias.name == "annotations" for alias in statement.names):
                flags = __future__.annotations.compiler_flag
    return flags


def _return_last_expression(block: list[ast.stmt]) -> None:
    match last := block[-1]:
        case ast.Expr(value):
            block[-1] = ast.copy_location(ast.Return(value), last)
        # A script's `if __name__ == "__main__":`
        case ast.If(ast.Compare(ast.Name("__name__")), guarded):
            _return_last_expression(guarded)


def _adapt_block(block: list[Any]) -> None:
    """Rewrites the statements whose meaning differs between a module and a function."""
    for index, node in enumerate(block):
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                pass
            case ast.Return(value):
                line = ast.copy_location(ast.Constant(node.lineno), node)
                value = value or ast.copy_location(ast.Constant(None), node)
                node.value = ast.copy_location(ast.Tuple([value, line], ast.Load()), node)
            case ast.AnnAssign():
                # A name with an annotation of its own cannot be declared global.
                node.simple = 0
            case ast.ImportFrom(names=[ast.alias(name="*")]):
                call = f"exec({ast.unparse(node)!r}, globals())"
                block[index] = ast.increment_lineno(ast.parse(call).body[0], node.lineno - 1)
            case _:
                for field in ("body", "orelse", "finalbody", "handlers", "cases"):
                    _adapt_block(getattr(node, field, []))


def _compile_function(body: list[ast.stmt], flags: int) -> CodeType:
    module = ast.parse("async def main(): pass")
    function: Any = module.body[0]
    function.name = "<module>"
    function.body = body or function.body

    code = compile(module, FILE, "exec", flags, dont_inherit=True)
    return next(constant for constant in code.co_consts if isinstance(constant, CodeType))
