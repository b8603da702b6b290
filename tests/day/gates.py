"""Holds a mock in the middle of an effect, so that a user can act at exactly that moment."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field


@dataclass
class Gate:
    reached: asyncio.Event = field(default_factory=asyncio.Event)
    opened: asyncio.Event = field(default_factory=asyncio.Event)


class Gates:
    def __init__(self) -> None:
        self._closed: dict[str, Gate] = {}

    @contextmanager
    def closed(self, effect: str) -> Iterator[Gate]:
        """Holds the effect until the block ends, or opens the gate itself."""
        gate = self._closed[effect] = Gate()
        try:
            yield gate
        finally:
            gate.opened.set()
            del self._closed[effect]

    async def pass_through(self, effect: str) -> None:
        if gate := self._closed.get(effect):
            gate.reached.set()
            await gate.opened.wait()
