"""Identifies the task or turn that a handler runs."""

from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Self


@dataclass(frozen=True)
class SessionId:
    namespace: str
    capability: str
    name: str

    @classmethod
    def of(cls, spec: dict[str, Any]) -> Self | None:
        """The session of which a task is a turn."""
        if not spec.get("session"):
            return None
        return cls(spec.get("namespace", "default"), spec["capabilities"][0], spec["session"])


@dataclass(frozen=True)
class Turn:
    task: str
    session: SessionId


# Whether the caller is part of a task's handler.
in_task: ContextVar[bool] = ContextVar("quorate_in_task", default=False)
# The turn whose handler the caller is part of.
current_turn: ContextVar[Turn | None] = ContextVar("quorate_turn", default=None)
