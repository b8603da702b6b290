"""Waits for a condition in the tests of a local cluster."""

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

WAIT = 120


def until(condition: Callable[[], T]) -> T:
    deadline = time.monotonic() + WAIT
    while not (value := condition()):
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(0.02)
    return value
