"""Checks that the released names and signatures still work. See tests/fixtures/surface/README.md."""

import dataclasses
import inspect
import os
import re
import unittest
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType

import quorate
import quorate.testing

RECORDS = Path(__file__).parents[4] / "tests/fixtures/surface"
CONTEXT_MANAGERS = ("__enter__", "__exit__", "__aenter__", "__aexit__")
PROTOCOLS = (*CONTEXT_MANAGERS, "__iter__", "__next__", "__aiter__", "__anext__", "__await__")


def calls(name: str, function: Callable[..., object]) -> Iterator[str]:
    """Yields each way to call a function by position, and each keyword with its default."""
    parameters = list(inspect.signature(function).parameters.values())
    parameters = [one for one in parameters if one.name != "self" and one.name[0] != "_"]
    positional = [one for one in parameters if one.kind <= one.POSITIONAL_OR_KEYWORD]
    required = [one for one in parameters if one.kind == one.KEYWORD_ONLY]
    keywords = [f"{one.name}=" for one in required if one.default is one.empty]
    least = sum(one.default is one.empty for one in positional)
    for count in range(least, len(positional) + 1):
        yield f"{name}({', '.join([one.name for one in positional[:count]] + keywords)})"
    for one in parameters:
        if one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD):
            yield f"{name} takes {'*' if one.kind == one.VAR_POSITIONAL else '**'}"
        elif one.kind != one.POSITIONAL_ONLY:
            yield f"{name} takes {one.name}"
        if one.default is not one.empty:
            yield f"{name} defaults to {one.name}={one.default!r}"


def members(name: str, cls: type) -> Iterator[str]:
    own = [base for base in cls.__mro__ if base.__module__.startswith("quorate")]
    # The package's unexported base classes only organise its code.
    bases = [one for one in cls.__mro__[1:-1] if one not in own or one.__name__ in quorate.__all__]
    yield from (f"{name} extends {base.__name__}" for base in bases)
    if any("__init__" in vars(base) for base in own):
        yield from calls(name, cls)
    if dataclasses.is_dataclass(cls):
        attributes = [field.name for field in dataclasses.fields(cls)]
    else:
        attributes = re.findall(r"self\.(\w+) = ", "".join(map(inspect.getsource, own)))
    yield from (f"{name}.{one} is an attribute" for one in attributes if one[0] != "_")
    for key in {key for base in own for key in vars(base) if key[0] != "_" or key in PROTOCOLS}:
        member = getattr(cls, key)
        if not callable(member):
            yield f"{name}.{key} is an attribute"
            continue
        yield f"{name}.{key} is {'async' if inspect.iscoroutinefunction(member) else 'sync'}"
        yield from calls(f"{name}.{key}", member)


def surface(module: ModuleType) -> Iterator[str]:
    """Yields the lines of a module's exports. Those of a submodule start with its name."""
    prefix = f"{module.__name__}.".removeprefix("quorate.")
    for export in module.__all__:
        name = prefix + export
        item = getattr(module, export)
        yield from members(name, item) if inspect.isclass(item) else calls(name, item)


def check(test: unittest.TestCase, record: str, modules: list[ModuleType]) -> None:
    """Fails unless the modules have everything in the record. They may have more."""
    file = RECORDS / record
    recorded = set(file.read_text().splitlines())
    observed = {line for module in modules for line in surface(module)}
    test.assertEqual(sorted(recorded - observed), [], "recorded but not observed")

    if "QUORATE_SURFACE_APPEND" in os.environ:
        file.write_text("".join(f"{line}\n" for line in sorted(observed)))
    else:
        test.assertTrue(recorded, "the record is empty")


class Surface(unittest.TestCase):
    def test_released_names_and_signatures_remain(self) -> None:
        check(self, "python.txt", [quorate, quorate.testing])
