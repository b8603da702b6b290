"""A turn's view of its session's state: the stored values, under the turn's own changes."""

import json
import threading
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from .._effects import Append, Changes
from .._errors import PermanentError, QuorateError
from .._typed import decoder
from .._values import compact_json, from_inline, is_count, tail
from . import dual
from .journal import Journal
from .link import Json

if TYPE_CHECKING:
    from .run import Run

# The API's limits on a key, and on the whole state.
_KEY_BYTES_MAX = 256
_STATE_BYTES_MAX = 64 << 20


@dataclass
class _List:
    """A list that a turn appends to. It is kept in parts, so that an append copies nothing."""

    # Whether the parts follow the stored items. Otherwise they replace the stored value.
    extends_stored: bool
    # Each part is the JSON of an item, except that the first may have all items of a `set`.
    parts: list[bytes] = field(default_factory=list)
    size: int = 0

    def add(self, key: str, part: bytes) -> None:
        _check_size(key, self.size + len(part))
        self.parts.append(part)
        self.size += len(part) + len(b",")

    def encode(self, last: int | None = None) -> bytes:
        """Returns a JSON array that has at least the `last` items."""
        return b"[" + b",".join(self.parts if last is None else tail(self.parts, last)) + b"]"

    def snapshot(self) -> bytes | Append:
        return Append(self.encode()) if self.extends_stored else self.encode()


class SessionState:
    """JSON values by key. The changes commit when the turn completes, or else as far as saved.

    Await `get`, `keys` and `save` in an `async` handler; in any other handler they block. A step may
    read the state, but may not change it.

    Start a thread that changes the state with `asyncio.to_thread` or
    `contextvars.copy_context().run`. On a thread without the handler's context, `set`, `append` and
    `delete` raise `PermanentError`.
    """

    def __init__(self, _run: "Run", _stored: "StoredState") -> None:
        self._run = _run
        self._stored = _stored
        self._changes: dict[str, bytes | _List | None] = {}
        # Guards `_changes`, because several threads of a handler may append to one list.
        self._lock = threading.Lock()

    def get(
        self, key: str, default: object = None, *, returns: object = None, last: int | None = None
    ) -> Any:
        """Returns a copy of a value, decoded into the type `returns`, or else `default`.

        With `last`, the value must be a list, and only that many items from its end are read.
        """
        return dual.perform(self._get(key, default, returns, last))

    def keys(self) -> Any:
        """Returns the keys as a sorted list."""
        return dual.perform(self._keys())

    def set(self, key: str, value: object) -> None:
        """Sets a key to the JSON form that `value` has now."""
        self._check_change(key)
        data = _encode(key, value)
        _check_size(key, len(data))

        with self._lock:
            self._changes[key] = data

    def append(self, key: str, item: object) -> None:
        """Adds the JSON form that `item` has now to a list, without writing the rest again.

        A key without a value becomes a list, and any other value fails the turn.
        It needs feature level 27.
        """
        self._check_change(key)
        self._run.require_level_27("job.state.append")
        data = _encode(key, item)

        with self._lock:
            changed = self._list_of(key)
            changed.add(key, data)
            self._changes[key] = changed

    def delete(self, key: str) -> None:
        """Removes a key, which need not exist."""
        self._check_change(key)
        with self._lock:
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
        await self._run.save(self._snapshot())

    def _snapshot(self) -> Changes:
        with self._lock:
            return {
                key: change.snapshot() if isinstance(change, _List) else change
                for key, change in self._changes.items()
            }

    def _list_of(self, key: str) -> _List:
        """The turn's change of a key, as a list. Needs the lock."""
        change = self._changes.get(key)
        if isinstance(change, _List):
            return change

        changed = _List(extends_stored=key not in self._changes)
        if change is not None and change != b"[]":
            if not change.startswith(b"["):
                raise _not_a_list(key)
            changed.add(key, change[1:-1])
        return changed

    def _count_appended(self, key: str) -> int | None:
        """The number of items that follow the stored ones, or `None` if the turn replaces those."""
        with self._lock:
            if self._is_replaced(key):
                return None
            return len(self._list_of(key).parts)

    def _replace_appended(self, key: str, items: Iterable[object]) -> None:
        """Makes a key's value its stored list and then `items`, whatever the turn did to it before."""
        self._check_change(key)
        # A concurrent `get` of a replaced key has fetched nothing.
        assert self._run.settings.has_level_27 and self._stored.knows(key)

        changed = _List(extends_stored=True)
        for item in items:
            changed.add(key, _encode(key, item))
        with self._lock:
            self._changes[key] = changed

    def _is_replaced(self, key: str) -> bool:
        change = self._changes.get(key)
        return not change.extends_stored if isinstance(change, _List) else key in self._changes

    def _check_change(self, key: str) -> None:
        _check_key(key)
        if step := self._run.calling_step():
            raise PermanentError(
                f"the step {step.name!r} changes the state, which a replay would skip;"
                " return the value, and change the state in the handler"
            )

    async def _get(self, key: str, default: object, returns: object, last: int | None) -> Any:
        _check_key(key)
        if not (last is None or is_count(last)):
            raise PermanentError(f"`last` must be an integer of 0 or more, not {last!r:.80}")

        with self._lock:
            is_known = self._is_replaced(key) or self._stored.knows(key, last)
        await self._run.read(None if is_known else partial(self._stored.fetch, key, last))

        # Another branch may have changed the key during the read.
        with self._lock:
            data, appended = self._encoded(key, last)
        if data is None:
            return default

        try:
            value = json.loads(data)
            if (appended or last is not None) and not isinstance(value, list):
                raise _not_a_list(key)
            if appended:
                value += json.loads(appended)
            if last is not None:
                value = tail(value, last)
            return value if returns is None else decoder(returns)(value)
        except (TypeError, ValueError) as error:
            raise PermanentError(f"cannot decode the state's value {key!r}: {error}") from None

    def _encoded(self, key: str, last: int | None) -> tuple[bytes | None, bytes | None]:
        """Returns a key's value, and an array of the items that follow it. Needs the lock."""
        if key not in self._changes:
            return self._stored.value(key, last), None

        change = self._changes[key]
        if not isinstance(change, _List):
            return change, None
        stored = self._stored.value(key, last) if change.extends_stored else None
        return (b"[]" if stored is None else stored), change.encode(last)

    async def _keys(self) -> list[str]:
        await self._run.read(None if self._stored.is_listed else self._stored.fetch_list)
        merged = {**self._stored.payloads, **self._changes}
        return sorted(key for key, value in merged.items() if value is not None)


class StoredState:
    """Caches the state, which cannot change during a lease. Fetches run on the link's loop."""

    def __init__(self, journal: Journal, payloads: Json | None, *, reads_tails: bool) -> None:
        self._journal = journal
        self._reads_tails = reads_tails
        self.is_listed = payloads is not None
        # `None` stands for a key that is known not to exist.
        self.payloads: dict[str, Json | None] = dict(payloads or {})
        self._blobs: dict[str, bytes] = {}
        # The longest end of each list that has been read, after the number of items asked for.
        self._tails: dict[str, tuple[int, bytes]] = {}

    def knows(self, key: str, last: int | None = None) -> bool:
        if last is not None and key in self._tails and last <= self._tails[key][0]:
            return True
        if payload := self.payloads.get(key):
            return "blob" not in payload or key in self._blobs
        return self.is_listed or key in self.payloads

    def value(self, key: str, last: int | None) -> bytes | None:
        """With `last`, a list may lack the items before those."""
        assert self.knows(key, last)
        if not self.knows(key):
            return self._tails[key][1]
        if not (payload := self.payloads.get(key)):
            return None
        return self._blobs[key] if "blob" in payload else from_inline(payload)

    async def fetch(self, key: str, last: int | None) -> None:
        if last is not None and self._reads_tails and await self._fetch_tail(key, last):
            return

        if not (self.is_listed or key in self.payloads):
            page = await self._journal.read_state(key=key)
            self.payloads[key] = page["values"].get(key)

        if not self.knows(key) and (payload := self.payloads[key]):
            [self._blobs[key]] = await self._journal.values([payload])

    async def _fetch_tail(self, key: str, last: int) -> bool:
        """Returns false if the cluster refuses, as for a value that is no list."""
        try:
            page = await self._journal.read_state(key=key, last=last)
        except QuorateError as error:
            if error.status != 400:
                raise
            # The handler must get the same error as in an attempt that has the whole value.
            return False

        if not (payload := page["values"].get(key)):
            self.payloads[key] = None
            return True

        [data] = await self._journal.values([payload])
        # A concurrent read may have fetched more.
        if not self.knows(key, last):
            self._tails[key] = last, data
        return True

    async def fetch_list(self) -> None:
        cursor = None
        while not self.is_listed:
            page = await self._journal.read_state(cursor=cursor)
            self.payloads.update(page["values"])
            cursor = page.get("cursor")
            self.is_listed |= not cursor


def _encode(key: str, value: object) -> bytes:
    try:
        return compact_json(value)
    except (TypeError, ValueError, RecursionError) as error:
        raise PermanentError(f"cannot store the state's value {key!r}: {error}") from None


def _not_a_list(key: str) -> PermanentError:
    return PermanentError(f"the state's value {key!r} is not a list")


def _check_size(key: str, size: int) -> None:
    if size > _STATE_BYTES_MAX:
        raise PermanentError(f"the state's value {key!r} exceeds the limit of 64 MiB")


def _check_key(key: str) -> None:
    if not (isinstance(key, str) and 0 < len(key.encode()) <= _KEY_BYTES_MAX):
        raise PermanentError(
            f"a key of the state must be a string of 1 to {_KEY_BYTES_MAX} bytes, not {key!r:.80}"
        )
