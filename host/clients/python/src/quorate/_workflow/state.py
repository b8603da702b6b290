"""A turn's view of its session's state: the stored values, under the turn's own changes."""

import json
from functools import partial
from typing import TYPE_CHECKING, Any

from .._errors import PermanentError
from .._typed import decoder
from .._values import compact_json, from_inline
from . import dual
from .journal import Journal
from .link import Json

if TYPE_CHECKING:
    from .run import Run

# The API's limits on a key, and on the whole state.
_KEY_BYTES_MAX = 256
_STATE_BYTES_MAX = 64 << 20


class SessionState:
    """JSON values by key. The changes commit when the turn completes, or else as far as saved.

    Await `get`, `keys` and `save` in an `async` handler; in any other handler they block. A step may
    read the state, but may not change it.
    """

    def __init__(self, _run: "Run", _stored: "StoredState") -> None:
        self._run = _run
        self._stored = _stored
        self._changes: dict[str, bytes | None] = {}

    def get(self, key: str, default: object = None, *, returns: object = None) -> Any:
        """Returns a copy of a value, decoded into the type `returns`, or else `default`."""
        return dual.perform(self._get(key, default, returns))

    def keys(self) -> Any:
        """Returns the keys as a sorted list."""
        return dual.perform(self._keys())

    def set(self, key: str, value: object) -> None:
        """Sets a key to the JSON form that `value` has now."""
        self._check_change(key)
        try:
            data = compact_json(value)
        except (TypeError, ValueError, RecursionError) as error:
            raise PermanentError(f"cannot store the state's value {key!r}: {error}") from None

        if len(data) > _STATE_BYTES_MAX:
            raise PermanentError(f"the state's value {key!r} exceeds the limit of 64 MiB")
        self._changes[key] = data

    def delete(self, key: str) -> None:
        """Removes a key, which need not exist."""
        self._check_change(key)
        self._changes[key] = None

    def save(self) -> Any:
        """Commits the changes so far, so that they stay even if the turn fails or is stopped.

        Others see them once the turn has ended, and a later attempt still starts from the state
        before the turn. It never raises `Cancelled`, and needs feature level 27.
        """
        return dual.perform(self._save())

    async def _save(self) -> None:
        if step := self._run.calling_step():
            raise PermanentError(
                f"the step {step.name!r} saves the state, which a replay would skip;"
                " save it in the handler"
            )
        await self._run.save(self._changes)

    def _check_change(self, key: str) -> None:
        _check_key(key)
        if step := self._run.calling_step():
            raise PermanentError(
                f"the step {step.name!r} changes the state, which a replay would skip;"
                " return the value, and set it in the handler"
            )

    async def _get(self, key: str, default: object, returns: object) -> Any:
        _check_key(key)
        is_known = key in self._changes or self._stored.knows(key)
        await self._run.read(None if is_known else partial(self._stored.fetch, key))

        # Another branch may have changed the key during the read.
        data = self._changes[key] if key in self._changes else self._stored.value(key)
        if data is None:
            return default
        try:
            value = json.loads(data)
            return value if returns is None else decoder(returns)(value)
        except (TypeError, ValueError) as error:
            raise PermanentError(f"cannot decode the state's value {key!r}: {error}") from None

    async def _keys(self) -> list[str]:
        await self._run.read(None if self._stored.is_listed else self._stored.fetch_list)
        merged = {**self._stored.payloads, **self._changes}
        return sorted(key for key, value in merged.items() if value is not None)


class StoredState:
    """Caches the state, which cannot change during a lease. Fetches run on the link's loop."""

    def __init__(self, journal: Journal, payloads: Json | None) -> None:
        self._journal = journal
        self.is_listed = payloads is not None
        # `None` stands for a key that is known not to exist.
        self.payloads: dict[str, Json | None] = dict(payloads or {})
        self._blobs: dict[str, bytes] = {}

    def knows(self, key: str) -> bool:
        if payload := self.payloads.get(key):
            return "blob" not in payload or key in self._blobs
        return self.is_listed or key in self.payloads

    def value(self, key: str) -> bytes | None:
        assert self.knows(key)
        if not (payload := self.payloads.get(key)):
            return None
        return self._blobs[key] if "blob" in payload else from_inline(payload)

    async def fetch(self, key: str) -> None:
        if not (self.is_listed or key in self.payloads):
            page = await self._journal.read_state(key=key)
            self.payloads[key] = page["values"].get(key)

        if not self.knows(key) and (payload := self.payloads[key]):
            [self._blobs[key]] = await self._journal.values([payload])

    async def fetch_list(self) -> None:
        cursor = None
        while not self.is_listed:
            page = await self._journal.read_state(cursor=cursor)
            self.payloads.update(page["values"])
            cursor = page.get("cursor")
            self.is_listed |= not cursor


def _check_key(key: str) -> None:
    if not (isinstance(key, str) and 0 < len(key.encode()) <= _KEY_BYTES_MAX):
        raise PermanentError(
            f"a key of the state must be a string of 1 to {_KEY_BYTES_MAX} bytes, not {key!r:.80}"
        )
