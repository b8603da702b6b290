"""Makes the clock, the random numbers and the hashes depend only on the request."""

import functools
import gc
import os
import posix
import random
import time
from collections.abc import Callable
from datetime import UTC, date, datetime, tzinfo
from typing import Any

# The CLI adds this file from plugins/runtime/source/python.
from quorate_sandbox.strftime import format_time  # type: ignore[import-not-found]

_NANOSECONDS = 1_000_000_000


class Clock:
    """Stands still while the code computes, and never goes back."""

    def __init__(self) -> None:
        self.started_ns = 0
        self.now_ns = 0

    def advance_to(self, time_ns: int) -> None:
        self.now_ns = max(self.now_ns, time_ns)

    def time_ns(self) -> int:
        return self.now_ns

    def time(self) -> float:
        return self.now_ns / _NANOSECONDS

    def monotonic_ns(self) -> int:
        return self.now_ns - self.started_ns

    def monotonic(self) -> float:
        return self.monotonic_ns() / _NANOSECONDS

    def sleep(self, seconds: float) -> None:
        if seconds < 0:
            raise ValueError("sleep length must be non-negative")
        self.now_ns += round(seconds * _NANOSECONDS)


clock = Clock()
_entropy = random.Random(0)


def start(clock_ms: int, seed: str) -> None:
    clock.started_ns = clock.now_ns = clock_ms * 1_000_000
    _entropy.seed(int(seed, 16))
    random.seed()


def install() -> None:
    _replace_time()
    _replace_datetime()
    _replace_entropy()
    _replace_identity_hash()


def _replace_time() -> None:
    functions = vars(time)
    functions.update(time=clock.time, time_ns=clock.time_ns, sleep=clock.sleep)
    for name in ("monotonic", "perf_counter", "process_time"):
        functions[name] = clock.monotonic
        functions[f"{name}_ns"] = clock.monotonic_ns
    for name in ("clock_gettime", "clock_gettime_ns"):
        functions.pop(name, None)

    for name in ("gmtime", "localtime", "ctime"):
        functions[name] = _with_default(functions[name], clock.time)
    functions["asctime"] = _with_default(time.asctime, time.localtime)
    functions["strftime"] = staticmethod(format_time)


def _with_default(function: Callable[[Any], Any], default: Callable[[], Any]) -> Any:
    @functools.wraps(function)
    def call(argument: Any = None, /) -> Any:
        return function(default() if argument is None else argument)

    # Like a built-in function, this does not become a method when a class refers to it.
    return staticmethod(call)


def _replace_datetime() -> None:
    def today(cls: type[date]) -> date:
        return cls.fromtimestamp(clock.time())

    def now(cls: type[datetime], tz: tzinfo | None = None) -> datetime:
        return cls.fromtimestamp(clock.time(), tz)

    def utcnow(cls: type[datetime]) -> datetime:
        return cls.now(UTC).replace(tzinfo=None)

    _change(date, today=classmethod(today))
    _change(datetime, now=classmethod(now), utcnow=classmethod(utcnow))


def _replace_entropy() -> None:
    for module, name in ((os, "urandom"), (posix, "urandom"), (random, "_urandom")):
        setattr(module, name, _entropy.randbytes)

    standard_seed = random.Random.seed

    def seed(self: random.Random, a: Any = None, version: int = 2) -> None:
        standard_seed(self, _entropy.getrandbits(128) if a is None else a, version)

    generator: Any = random.Random
    generator.seed = seed
    vars(random)["seed"] = vars(random)["_inst"].seed


def _replace_identity_hash() -> None:
    """An object's address depends on the length of the request, which grows with each round.

    The instances of every class that is defined from now on get serial numbers instead.
    """
    # Each entry keeps its object alive, so that no other object gets the address.
    numbered: dict[int, tuple[int, object]] = {}

    def serial_number(self: object) -> int:
        return numbered.setdefault(id(self), (len(numbered), self))[0]

    _change(object, __hash__=serial_number)


def _change(builtin: type, **methods: object) -> None:
    [attributes] = gc.get_referents(vars(builtin))
    attributes.update(methods)
    # This is the one setter that tells the interpreter of a change even to an immutable type.
    vars(type)["__abstractmethods__"].__set__(builtin, frozenset())
    del attributes["__abstractmethods__"]
