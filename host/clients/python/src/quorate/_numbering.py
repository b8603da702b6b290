"""Numbers key writes, so that the cluster stores one entry per client instead of a key per write.

Each write names the oldest that is still in flight. The cluster forgets the outcomes of earlier
ones, and refuses their late copies.
"""

import asyncio
import os
import secrets
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from ._errors import QuorateError

# The API's limit on the distance from the oldest write in flight.
_WINDOW = 4096
# Seconds after which an unused sequence is dropped, because a VM's snapshot may have cloned it.
_IDLE_MAX = 60.0


@dataclass
class _Sequence:
    client: str = field(default_factory=lambda: secrets.token_hex(16))
    pid: int = field(default_factory=os.getpid)
    used: float = field(default_factory=time.time)
    next_number: int = 1
    # A dictionary keeps the order, so the first number is the oldest.
    in_flight: dict[int, None] = field(default_factory=dict)

    @property
    def oldest(self) -> int:
        return next(iter(self.in_flight), self.next_number)

    @property
    def may_be_shared(self) -> bool:
        """Two processes that used the same numbers would lose writes."""
        return self.pid != os.getpid() or abs(time.time() - self.used) >= _IDLE_MAX


class Numbering:
    def __init__(self) -> None:
        # An event loop gets a sequence once a node has offered that. Threads thus share none.
        self._sequences: dict[asyncio.AbstractEventLoop, _Sequence] = {}

    @contextmanager
    def write(self, query: dict[str, Any]) -> Iterator[dict[str, Any]]:
        """Yields the options of `Transport` with which all attempts of one write apply it once."""
        loop = asyncio.get_running_loop()
        sequence = self._sequences.get(loop)
        if sequence is None or sequence.may_be_shared:
            self._sequences.pop(loop, None)
            yield {"query": query, "once": True, "on_headers": self._take_offer}
            return

        if sequence.next_number - sequence.oldest >= _WINDOW:
            sequence = self._sequences[loop] = _Sequence()
        number = sequence.next_number
        sequence.next_number += 1
        sequence.in_flight[number] = None
        sequence.used = time.time()

        try:
            yield {"query": query | {"sequence": f"{sequence.client}.{number}.{sequence.oldest}"}}
        except QuorateError as error:
            # The cluster may have been replaced by an older one. An earlier attempt may have been
            # applied, so only later writes go back to keys.
            if error.status == 400:
                self._sequences.pop(loop, None)
            raise
        finally:
            del sequence.in_flight[number]

    def _take_offer(self, headers: Mapping[str, str]) -> None:
        if headers.get("quorate-sequence") != "1":
            return

        for loop in list(self._sequences):
            if loop.is_closed():
                self._sequences.pop(loop, None)
        self._sequences.setdefault(asyncio.get_running_loop(), _Sequence())
