"""The interpreter itself, and the modules that inspect it."""

import ast
import collections
import contextlib
import copy
import dataclasses
import enum
import gc
import heapq
import inspect
import io
import itertools
import logging
import pprint
import sys
import traceback
import typing
import warnings
import weakref

from programs.observe import Given, Values, attempt


class _Access(enum.Flag):
    READ = 1
    WRITE = 2


@dataclasses.dataclass(order=True)
class _Order:
    amount: int
    tags: list[str] = dataclasses.field(default_factory=list)


def classes(given: Given) -> Values:
    yield sys.version_info[:2], _Access(3), dataclasses.asdict(_Order(1)), _Order(1) < _Order(2)
    yield typing.get_type_hints(_Order), str(inspect.signature(_Order)), inspect.getsource(_Access)
    yield ast.dump(ast.parse("total = [x async for x in t'{y}']")), eval("2 ** 70")

    order = copy.deepcopy(_Order(1, ["a"]))
    reference = weakref.ref(order)
    order.tags.append(order)
    del order
    gc.collect()
    yield reference()


def containers(given: Given) -> Values:
    numbers = given.integers(0, 12)
    yield collections.Counter(numbers).most_common(3), heapq.nsmallest(4, numbers)
    yield list(itertools.batched(numbers, 7)), collections.deque(numbers, maxlen=3)
    yield pprint.pformat(dict(zip(given.texts(), numbers, strict=True)), width=40)


def recursion(given: Given) -> Values:
    def depth(remaining: int) -> int:
        return 1 + depth(remaining - 1) if remaining else 0

    def depth_through_c(remaining: int) -> int:
        return 1 + sum(map(depth_through_c, [remaining - 1])) if remaining else 0

    yield sys.getrecursionlimit(), depth(800), depth_through_c(200)
    yield attempt(depth, -1)
    yield attempt(depth_through_c, -1)


def diagnostics(given: Given) -> Values:
    try:
        raise ExceptionGroup("both", [KeyError("a"), ValueError("b")])
    except* KeyError as group:
        yield traceback.format_exception_only(group)
    except* ValueError as group:
        yield group.exceptions

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        warnings.warn("old", DeprecationWarning, stacklevel=1)
    yield [str(it.message) for it in caught]

    output = io.StringIO()
    logger = logging.getLogger("shop")
    logger.addHandler(logging.StreamHandler(output))
    logger.error("lost %d orders", 3)
    with contextlib.redirect_stdout(output):
        print("printed", 1, sep="-")
    yield output.getvalue()
