"""Adapts NumPy to WebAssembly, which has no flags for floating-point errors.

NumPy reports a singular matrix through such a flag, and would return NaN instead.
"""

import sys
from collections.abc import Callable
from typing import Any

from .places import PACKAGES

# LAPACK fails on these if their input has a NaN. The others pass it on.
_ITERATIVE = ("svd", "lstsq")


def adapt_linalg(linalg: Any) -> None:
    linalg._umath_linalg = _Routines(linalg._umath_linalg)


class _Routines:
    def __init__(self, native: Any) -> None:
        self._native = native

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._native, name)
        return _checked(name, found) if callable(found) else found


def _checked(name: str, routine: Callable[..., Any]) -> Callable[..., Any]:
    def call(*arguments: Any, **options: Any) -> Any:
        numpy = sys.modules["numpy"]
        # A routine may overwrite its input.
        had_nan = not all(numpy.isfinite(one).all() for one in arguments)
        results = routine(*arguments, **options)

        # A routine that fails fills its results with NaN, and the caller has set a callback.
        first = results[0] if isinstance(results, tuple) else results
        has_failed = numpy.isnan(first).any() and (name.startswith(_ITERATIVE) or not had_nan)
        if has_failed and numpy.geterr()["invalid"] == "call":
            numpy.geterrcall()("invalid value", 0)
        return results

    return call


def adapt_error_state(config: Any) -> None:
    """Refuses `errstate` and `seterr` where the program would wait in vain for an exception."""
    if not (make := getattr(config, "_make_extobj", None)):
        return

    def make_checked(**modes: object) -> Any:
        caller = sys._getframe(2).f_code.co_filename
        is_numpy = caller.startswith(f"{PACKAGES}/numpy/")
        if not is_numpy and any(mode in ("raise", "call") for mode in modes.values()):
            raise NotImplementedError(
                "NumPy cannot raise floating-point errors in the sandbox, because WebAssembly has"
                " no flags for them; check the results with `numpy.isfinite`"
            )
        return make(**modes)

    config._make_extobj = make_checked
