"""The state and events that commit with a task's result."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from ._values import to_inline

Json = dict[str, Any]

_VALUE_BYTES_MAX = 64 << 10
# Further values become blobs. In base64, with the events and the result, a completion then stays
# below the 1 MiB to which proxies commonly limit a body.
_INLINE_BYTES_MAX = 448 << 10
# The blobs that one completion uploads at a time.
_UPLOADS_MAX = 8


@dataclass(frozen=True)
class Effects:
    """In `state`, `None` deletes its key."""

    state: dict[str, bytes | None]
    events: list[Json]

    async def encode(self, put_blob: Callable[[bytes], Awaitable[str]]) -> Json:
        """Returns the completion's fields, after storing the largest values as blobs."""
        return {"state": await self.encode_state(put_blob), "events": self.events}

    async def encode_state(self, put_blob: Callable[[bytes], Awaitable[str]]) -> Json:
        state: Json = {}
        large: dict[str, bytes] = {}
        space = _INLINE_BYTES_MAX
        for key, data in sorted(self.state.items(), key=lambda item: len(item[1] or b"")):
            if data is None:
                state[key] = None
            elif len(data) <= min(space, _VALUE_BYTES_MAX):
                state[key] = to_inline(data)
                space -= len(data)
            else:
                large[key] = data

        async def upload() -> None:
            try:
                while large:
                    key, data = large.popitem()
                    state[key] = {"blob": await put_blob(data), "size": len(data)}
            finally:
                large.clear()  # after an error, the other uploads stop too

        if large:
            await asyncio.gather(*(upload() for _ in range(_UPLOADS_MAX)))
        return state
