"""The step that the caller is part of. A client's locks look it up without loading a worker."""

from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .steps import Try

current_try: ContextVar["Try | None"] = ContextVar("quorate_step", default=None)
