"""Checks that the released names and signatures still work. See tests/fixtures/surface/README.md."""

import dataclasses
import inspect
import os
import re
import unittest
from collections.abc import Callable, Iterator
from pathlib import Path

import quorate

RECORD = Path(__file__).parents[4] / "tests/fixtures/surface/python.txt"
PROTOCOLS = ("__enter__", "__exit__", "__aenter__", "__aexit__")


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
    yield from (f"{name} extends {base.__name__}" for base in cls.__mro__[1:-1])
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


def surface() -> Iterator[str]:
    for name in quorate.__all__:
        item = getattr(quorate, name)
        yield from members(name, item) if inspect.isclass(item) else calls(name, item)


class Surface(unittest.TestCase):
    def test_released_names_and_signatures_remain(self) -> None:
        recorded, observed = set(RECORD.read_text().splitlines()), set(surface())
        self.assertEqual(sorted(recorded - observed), [], "recorded but not observed")
        if "QUORATE_SURFACE_APPEND" in os.environ:
            RECORD.write_text("".join(f"{line}\n" for line in sorted(observed)))
        else:
            self.assertTrue(recorded, "the record is empty")
