"""Finds the earlier worker of a module that is evaluated again, by a reload or in a notebook."""

import inspect
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count
from types import FrameType

_PACKAGE = os.path.dirname(__file__) + os.sep

_numbers = count()


class Origin:
    """The code that is creating a worker."""

    def __init__(self) -> None:
        self.number = next(_numbers)

        frame = inspect.currentframe()
        while frame and frame.f_back and frame.f_code.co_filename.startswith(_PACKAGE):
            frame = frame.f_back
        self._code = frame.f_code if frame else None
        self._line = frame.f_lineno if frame else 0
        self._is_in_file = frame is not None and _is_file(frame)

        while frame and not frame.f_code.co_name.startswith(("<module>", "<cell line")):
            frame = frame.f_back
        # The frame of the module or cell stands for this evaluation of it.
        self._evaluation = frame

    def repeats_file_of(self, earlier: "Origin") -> bool:
        """Whether the same file has created both workers, in two evaluations."""
        old, new = earlier._evaluation, self._evaluation
        is_same_file = old and new and old.f_code.co_filename == new.f_code.co_filename
        if old and is_same_file and old is not new and _is_file(old):
            return True

        # The worker may come from a function of the module, which another module or a thread calls.
        if not (self._is_in_file and self._code and earlier._code):
            return False
        is_same_function = (self._code.co_filename, self._code.co_qualname) == (
            earlier._code.co_filename,
            earlier._code.co_qualname,
        )
        return is_same_function and self._code is not earlier._code

    def is_at_line_of(self, earlier: "Origin") -> bool:
        return self._line == earlier._line and self._evaluation is not earlier._evaluation

    def follows_cell_of(self, earlier: "Origin") -> bool:
        old, new = earlier._evaluation, self._evaluation
        return bool(old and new and old is not new and old.f_globals is new.f_globals)

    def variables_of(self, worker: object) -> set[str]:
        variables = self._evaluation.f_globals.copy() if self._evaluation else {}
        return {name for name, value in variables.items() if value is worker}


def _is_file(frame: FrameType) -> bool:
    return bool(frame.f_globals.get("__file__") == frame.f_code.co_filename)


@dataclass(eq=False)
class Serving:
    """A worker that has started."""

    origin: Origin
    # The cluster and the namespace.
    target: object
    capabilities: set[str]
    # The global variables that held the worker when it started.
    variables: set[str]
    drain: Callable[[], None]

    def replaces(self, earlier: "Serving") -> bool:
        if self.target != earlier.target or self.origin.number <= earlier.origin.number:
            return False

        shares_capability = bool(self.capabilities & earlier.capabilities)
        shares_variable = bool(self.variables & earlier.variables)
        if self.origin.repeats_file_of(earlier.origin):
            # The edit may have renamed the capabilities.
            return shares_capability or shares_variable or self.origin.is_at_line_of(earlier.origin)

        # Two cells may each start a worker on purpose, but then not in the same variable.
        return self.origin.follows_cell_of(earlier.origin) and shares_capability and shares_variable


_lock = threading.Lock()
# With the id of their process, because a fork inherits the list but not the workers' threads.
_serving: dict[Serving, int] = {}


@contextmanager
def replacing_earlier(worker: Serving) -> Iterator[None]:
    """Drains the workers that this one replaces, and lets a later one do the same to it."""
    with _lock:
        others = [one for one, process in _serving.items() if process == os.getpid()]
        _serving[worker] = os.getpid()

    try:
        for other in others:
            if worker.replaces(other):
                other.drain()
            elif other.replaces(worker):
                # The threads of two evaluations have started in the other order.
                worker.drain()
        yield
    finally:
        _serving.pop(worker, None)
