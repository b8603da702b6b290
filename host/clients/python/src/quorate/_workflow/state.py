"""A turn's view of its session's state: the stored values, under the turn's own changes."""

import json
import logging
import threading
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from .._effects import Append, Changes
from .._errors import PermanentError, QuorateError
from .._stored import companions, shapes
from .._stored.classes import Known
from .._stored.conversions import Loss
from .._stored.packing import Unstorable, new_encoder, pack
from .._stored.shapes import Shape
from .._stored.unpacking import Unpacker
from .._typed import decoder
from .._values import compact_json, from_inline, is_count, tail
from . import dual
from .journal import Journal
from .link import Json

if TYPE_CHECKING:
    from .run import Run

log = logging.getLogger("quorate")

# The API's limits on a key, and on the whole state.
_KEY_BYTES_MAX = 256
_STATE_BYTES_MAX = 64 << 20

_encoder = new_encoder(ensure_ascii=False)


@dataclass(frozen=True)
class _Value:
    data: bytes
    shape: Shape


@dataclass
class _List:
    """A list that a turn appends to. It is kept in parts, so that an append copies nothing."""

    # Whether the parts follow the stored items. Otherwise they replace the stored value.
    extends_stored: bool
    # Each part is the JSON of an item, except that the first may have all items of a `set`.
    parts: list[bytes] = field(default_factory=list)
    # One for each item.
    shapes: list[Shape] = field(default_factory=list)
    size: int = 0

    def add(self, key: str, part: bytes, item_shapes: Iterable[Shape]) -> None:
        _check_size(key, self.size + len(part))
        self.parts.append(part)
        self.shapes += item_shapes
        self.size += len(part) + len(b",")

    def pop(self) -> None:
        self.size -= len(self.parts.pop()) + len(b",")
        self.shapes.pop()

    def copy(self, last: int | None = None) -> "_Items":
        """Returns at least the `last` items."""
        parts = self.parts if last is None else tail(self.parts, last)
        count = len(self.shapes) if len(parts) == len(self.parts) else len(parts)
        data = b"[" + b",".join(parts) + b"]"
        return _Items(data, tail(self.shapes, count), self.extends_stored)


@dataclass(frozen=True)
class _Items:
    """A `_List` as it was at one moment. `data` is a JSON array."""

    data: bytes
    shapes: list[Shape]
    extends_stored: bool


class Snapshot:
    """All changes of a turn up to one moment."""

    def __init__(
        self, stored: "StoredState", changes: dict[str, _Value | _Items | None], typed: set[str]
    ) -> None:
        self._stored = stored
        self._changes = changes
        self._typed = typed

    @property
    def unread(self) -> list[str]:
        """The lists whose stored ends `changes` needs, because the digests of new items cover them."""
        return [
            key
            for key, it in self._changes.items()
            if isinstance(it, _Items) and it.extends_stored and any(it.shapes)
            if not self._stored.knows(key, companions.CONTEXT_ITEMS)
        ]

    async def fetch(self) -> None:
        """Runs on the link's loop."""
        for key in self.unread:
            await self._stored.fetch(key, companions.CONTEXT_ITEMS)

    def changes(self) -> Changes:
        """Returns the changes of the keys and their companions, once nothing is `unread`."""
        changes: Changes = {}
        for key, change in self._changes.items():
            companion = companions.key_of(key)
            records = self._records(key, change)

            if isinstance(change, _Items) and change.extends_stored:
                changes[key] = Append(change.data)
                # An earlier save of this turn may have changed the companion.
                if key in self._typed:
                    changes[companion] = Append(compact_json(records))
            else:
                changes[key] = change.data if change else None
                if key in self._typed or not self._stored.lacks(companion):
                    changes[companion] = compact_json(records) if records else None
        return changes

    def _records(self, key: str, change: _Value | _Items | None) -> list[companions.Record]:
        if isinstance(change, _Value) and change.shape:
            return companions.of_value(json.loads(change.data), change.shape)
        if not (isinstance(change, _Items) and any(change.shapes)):
            return []

        before = []
        if change.extends_stored:
            # The cluster refuses an append to anything but a list.
            with suppress(ValueError):
                stored = json.loads(self._stored.value(key, companions.CONTEXT_ITEMS) or b"[]")
                before = stored if isinstance(stored, list) else []
        return companions.of_items(before, json.loads(change.data), change.shapes)


class SessionState:
    """Values by key. The changes commit when the turn completes, or else as far as saved.

    Await `get`, `keys` and `save` in an `async` handler; in any other handler they block. A step may
    read the state, but may not change it.

    Start a thread that changes the state with `asyncio.to_thread` or
    `contextvars.copy_context().run`. On a thread without the handler's context, `set`, `append` and
    `delete` raise `PermanentError`.
    """

    def __init__(self, _run: "Run", _stored: "StoredState") -> None:
        self._run = _run
        self._stored = _stored
        self._changes: dict[str, _Value | _List | None] = {}
        # The keys to which the turn has given more than plain JSON, even if it has replaced that.
        self._typed: set[str] = set()
        self._classes: Known = {}
        # Guards `_changes`, because several threads of a handler may append to one list.
        self._lock = threading.Lock()

    def get(
        self, key: str, default: object = None, *, returns: object = None, last: int | None = None
    ) -> Any:
        """Returns an equal copy of a value, converted to the type `returns`, or else `default`.

        With `last`, the value must be a list, and only that many items from its end are read.
        """
        return dual.perform(self._get(key, default, returns, last))

    def keys(self) -> Any:
        """Returns the keys as a sorted list."""
        return dual.perform(self._keys())

    def set(self, key: str, value: object) -> None:
        """Sets a key to a copy of `value`, which may be whatever a step can return."""
        self._check_change(key)
        packed = self._pack(key, value)
        _check_size(key, len(packed.data))

        with self._lock:
            self._changes[key] = packed

    def append(self, key: str, item: object) -> None:
        """Adds a copy of `item` to a list, without writing the rest again.

        A key without a value becomes a list, and any other value fails the turn.
        """
        self._check_change(key)
        packed = self._pack(key, item)

        with self._lock:
            changed = self._list_of(key)
            changed.add(key, packed.data, [packed.shape])
            self._changes[key] = changed

    def delete(self, key: str) -> None:
        """Removes a key, which need not exist."""
        self._check_change(key)
        with self._lock:
            self._changes[key] = None

    def save(self) -> Any:
        """Commits the changes so far, so that they stay even if the turn fails or is stopped.

        Others see them once the turn has ended, and a later attempt still starts from the state
        before the turn. It never raises `Cancelled`.
        """
        return dual.perform(self._save())

    async def _save(self) -> None:
        if step := self._run.calling_step():
            raise PermanentError(
                f"the step {step.name!r} saves the state, which a replay would skip;"
                " save it in the handler"
            )
        await self._run.save(self._snapshot())

    def _snapshot(self) -> Snapshot:
        with self._lock:
            changes = {
                key: change.copy() if isinstance(change, _List) else change
                for key, change in self._changes.items()
            }
            return Snapshot(self._stored, changes, self._typed.copy())

    def _pack(self, key: str, value: object) -> _Value:
        try:
            packed = pack(value, _encoder)
        except Unstorable as error:
            raise PermanentError(f"cannot store the state's value {key!r}: {error}") from None

        if packed.shape:
            with self._lock:
                self._typed.add(key)
                self._classes |= packed.classes
        return _Value(packed.data, packed.shape)

    def _list_of(self, key: str) -> _List:
        """The turn's change of a key, as a list. Needs the lock."""
        change = self._changes.get(key)
        if isinstance(change, _List):
            return change

        changed = _List(extends_stored=key not in self._changes)
        if change is not None and change.data != b"[]":
            if not change.data.startswith(b"["):
                raise _not_a_list(key)
            count = len(json.loads(change.data))
            changed.add(key, change.data[1:-1], shapes.items(change.shape, count))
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
        assert self._stored.knows(key)

        changed = _List(extends_stored=True)
        for item in items:
            packed = self._pack(key, item)
            changed.add(key, packed.data, [packed.shape])
        with self._lock:
            if self._is_replaced(key) and not self._stored.lacks(companions.key_of(key)):
                self._typed.add(key)
            self._changes[key] = changed

    def _replace_last(self, key: str, item: object) -> None:
        """Appends an item in place of the one that this turn has appended last."""
        with self._lock:
            if isinstance(changed := self._changes.get(key), _List):
                changed.pop()
        self.append(key, item)

    def _is_replaced(self, key: str) -> bool:
        change = self._changes.get(key)
        return not change.extends_stored if isinstance(change, _List) else key in self._changes

    def _check_change(self, key: str) -> None:
        _check_key(key)
        if key.startswith(companions.PREFIX):
            raise PermanentError(
                f"keys of the state that start with {companions.PREFIX} are reserved"
            )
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
            is_known = self._is_replaced(key) or self._stored.knows_typed(key, last)
        await self._run.read(None if is_known else partial(self._stored.fetch_typed, key, last))

        # Another branch may have changed the key during the read.
        with self._lock:
            change = self._changes.get(key)
            own = change.copy(last) if isinstance(change, _List) else change
            is_replaced = self._is_replaced(key)
            data, companion = (None, None) if is_replaced else self._stored.typed_value(key, last)
            unpacker = Unpacker(self._classes.copy())
        if data is None and own is None:
            return default

        try:
            value = _restore(unpacker, key, data, companion, own, last)
            if returns is not None:
                return _converted(key, value, returns)
        except (TypeError, ValueError) as error:
            raise PermanentError(f"cannot decode the state's value {key!r}: {error}") from None

        if unpacker.missing:
            raise PermanentError(
                f"cannot restore the state's value {key!r}: {unpacker.missing[0]},"
                " or name its type with `returns=`"
            )
        return value

    async def _keys(self) -> list[str]:
        await self._run.read(None if self._stored.is_listed else self._stored.fetch_list)
        merged = {**self._stored.payloads, **self._changes}
        keys = (key for key, value in merged.items() if value is not None)
        return sorted(key for key in keys if not key.startswith(companions.PREFIX))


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

    def lacks(self, key: str) -> bool:
        """Whether the key is known not to exist."""
        return not self.payloads.get(key) and (self.is_listed or key in self.payloads)

    def knows_typed(self, key: str, last: int | None) -> bool:
        """Like `knows`, for a value together with its types."""
        companion = companions.key_of(key)
        if self.lacks(key):
            return True
        return self.knows(companion, last) and self.knows(key, self._count(key, last))

    def typed_value(self, key: str, last: int | None) -> tuple[bytes | None, bytes | None]:
        """Returns a value and its companion."""
        if self.lacks(key):
            return None, None
        return self.value(key, self._count(key, last)), self.value(companions.key_of(key), last)

    async def fetch_typed(self, key: str, last: int | None) -> None:
        if not self.knows(companion := companions.key_of(key), last):
            await self.fetch(companion, last)
        if not self.knows(key, count := self._count(key, last)):
            await self.fetch(key, count)

    def _count(self, key: str, last: int | None) -> int | None:
        return last if self.lacks(companions.key_of(key)) else companions.with_context(last)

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


def _restore(
    unpacker: Unpacker,
    key: str,
    stored: bytes | None,
    companion: bytes | None,
    own: _Value | _Items | None,
    last: int | None,
) -> Any:
    """Joins the stored value and the turn's own change, one of which may be absent."""
    if last is None and isinstance(own, _Value):
        return unpacker.unpack(json.loads(own.data), own.shape)
    if last is None and own is None:
        return companions.restore(unpacker, json.loads(stored or b""), companion)

    earlier = [] if stored is None else json.loads(stored)
    added = [] if own is None else json.loads(own.data)
    if not (isinstance(earlier, list) and isinstance(added, list)):
        raise _not_a_list(key)

    added_shapes = (
        own.shapes if isinstance(own, _Items) else shapes.items(own and own.shape, len(added))
    )
    pairs = list(zip(added, added_shapes, strict=True))
    if last is not None:
        pairs = tail(pairs, last)
        last -= len(pairs)

    items = companions.restore_items(unpacker, earlier, companion, last)
    return items + [unpacker.unpack(*pair) for pair in pairs]


def _converted(key: str, value: Any, returns: object) -> Any:
    convert = decoder(returns, is_stored=True)
    converted = convert(value)
    if place := Loss(convert, value, converted).dropped:
        log.warning("`returns` leaves out %s of the state's value %r", place, key)
    return converted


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
