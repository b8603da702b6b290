"""The state and events that commit with a task's result."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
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
class Append:
    """A JSON array of the items that a turn has added to a list."""

    items: bytes


# All that a turn has done to each key. `None` deletes its key.
Changes = dict[str, bytes | Append | None]


@dataclass(frozen=True)
class Effects:
    state: Changes
    events: list[Json]

    async def encode(self, put_blob: Callable[[bytes], Awaitable[str]]) -> Json:
        """Returns the completion's fields, after storing the largest values as blobs."""
        return await self.encode_changes(put_blob) | {"events": self.events}

    async def encode_changes(self, put_blob: Callable[[bytes], Awaitable[str]]) -> Json:
        """Returns the fields `state` and `append`, which a save has too."""
        lists = {key: it.items for key, it in self.state.items() if isinstance(it, Append)}
        values = {key: it for key, it in self.state.items() if not isinstance(it, Append)}
        state = await _encode_values(values | lists, put_blob)

        append = {key: state.pop(key) for key in lists}
        return {"state": state, "append": append}


async def _encode_values(
    values: Mapping[str, bytes | None], put_blob: Callable[[bytes], Awaitable[str]]
) -> Json:
    payloads: Json = {}
    large: dict[str, bytes] = {}
    space = _INLINE_BYTES_MAX
    for key, data in sorted(values.items(), key=lambda item: len(item[1] or b"")):
        if data is None:
            payloads[key] = None
        elif len(data) <= min(space, _VALUE_BYTES_MAX):
            payloads[key] = to_inline(data)
            space -= len(data)
        else:
            large[key] = data

    async def upload() -> None:
        try:
            while large:
                key, data = large.popitem()
                payloads[key] = {"blob": await put_blob(data), "size": len(data)}
        finally:
            large.clear()  # after an error, the other uploads stop too

    if large:
        await asyncio.gather(*(upload() for _ in range(_UPLOADS_MAX)))
    return payloads
