"""A call into the C library, which the sandbox must refuse by name."""

import ctypes

from programs.observe import Given, Values


def ctypes_call(given: Given) -> Values:
    yield ctypes.CDLL(None).abs(-3)
