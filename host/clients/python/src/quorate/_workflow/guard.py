"""Lets an integration refuse the entries that a branch asks for."""

from collections.abc import Callable
from contextvars import ContextVar

# Gets the name of each entry before the branch claims it, and raises to refuse it.
current: ContextVar[Callable[[str], None] | None] = ContextVar("quorate_guard", default=None)
