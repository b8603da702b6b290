"""Numbers key writes, so that the cluster stores one entry per client instead of a key per write.

Each write names the oldest that is still in flight. The cluster forgets the outcomes of earlier
ones, and refuses their late copies.
"""

import asyncio
import os
import secrets
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeVar

from ._errors import QuorateError
from ._transport import RetryErrors

T = TypeVar("T")

# The API's limit on the distance from the oldest write in flight.
_WINDOW = 4096
# Seconds after which an unused sequence is dropped, because a VM's snapshot may have cloned it.
_IDLE_MAX = 60.0
# The wall clock gains on the monotonic one when a snapshot is resumed.
_CLOCK_JUMP = 0.25


def _clock_offset() -> float:
    return time.time() - time.monotonic()


@dataclass
class _Sequence:
    client: str = field(default_factory=lambda: secrets.token_hex(16))
    pid: int = field(default_factory=os.getpid)
    used: float = field(default_factory=time.time)
    clock_offset: float = field(default_factory=_clock_offset)
    next_number: int = 1
    # A dictionary keeps the order, so the first number is the oldest.
    in_flight: dict[int, None] = field(default_factory=dict)

    @property
    def oldest(self) -> int:
        return next(iter(self.in_flight), self.next_number)

    @property
    def may_be_shared(self) -> bool:
        """Two processes that used the same numbers would lose writes."""
        was_idle = abs(time.time() - self.used) >= _IDLE_MAX
        was_resumed = abs(_clock_offset() - self.clock_offset) > _CLOCK_JUMP
        return self.pid != os.getpid() or was_idle or was_resumed


class Numbering:
    def __init__(self) -> None:
        # An event loop gets a sequence once a node has offered that. Threads thus share none.
        self._sequences: dict[asyncio.AbstractEventLoop, _Sequence] = {}

    async def write(
        self, send: Callable[..., Awaitable[T]], query: dict[str, Any], *, reads: bool = False
    ) -> T:
        """Calls `send` with the options of `Transport` with which all attempts apply a write once."""
        send_with_key = partial(send, query=query, once=True, on_headers=self._take_offer)
        loop = asyncio.get_running_loop()
        sequence = self._sequences.get(loop)
        if sequence is None or sequence.may_be_shared:
            self._sequences.pop(loop, None)
            return await send_with_key()

        if sequence.next_number - sequence.oldest >= _WINDOW:
            sequence = self._sequences[loop] = _Sequence()
        number = sequence.next_number
        sequence.next_number += 1
        sequence.in_flight[number] = None
        sequence.used = time.time()

        errors = RetryErrors()
        numbered = query | {"sequence": f"{sequence.client}.{number}.{sequence.oldest}"}
        try:
            return await send(query=numbered, errors=errors)
        except QuorateError as error:
            # A clone of this process may have used the number. A false condition has another code.
            may_be_taken = error.code == "conflict"
            if may_be_taken:
                self._sequences.pop(loop, None)

            # A proxy's repeat is a conflict too, if the values that it read were too large to cache.
            may_be_applied = reads or errors.uncertain is not None
            if may_be_applied or not may_be_taken:
                raise
        finally:
            del sequence.in_flight[number]
        return await send_with_key()

    def _take_offer(self, headers: Mapping[str, str]) -> None:
        if headers.get("quorate-sequence") != "1":
            return

        for loop in list(self._sequences):
            if loop.is_closed():
                self._sequences.pop(loop, None)
        self._sequences.setdefault(asyncio.get_running_loop(), _Sequence())
