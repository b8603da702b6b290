"""A turn's view of its session's state: the stored values, under the turn's own changes."""

import json
import logging
import threading
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from .._errors import PermanentError
from .._link import Json
from .._stored import companions, shapes
from .._stored.classes import Known
from .._stored.conversions import Loss
from .._stored.packing import Unstorable, new_encoder, pack
from .._stored.shapes import Shape
from .._stored.unpacking import Unpacker
from .._typed import decoder
from .._values import compact_json, is_count, tail
from . import dual
from .operations import part_of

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


class SessionState:
    """Values by key. The changes commit when the turn completes, or else as far as saved.

    Await `get`, `keys` and `save` in an `async` handler; in any other handler they block. A step may
    read the state, but may not change it.

    Start a thread that changes the state with `asyncio.to_thread` or
    `contextvars.copy_context().run`. On a thread without the handler's context, `set`, `append` and
    `delete` raise `PermanentError`.
    """

    def __init__(self, _run: "Run") -> None:
        self._run = _run
        self._changes: dict[str, _Value | _List | None] = {}
        # The keys whose changes the core lacks. It gets them at a save, and at the end.
        self._unsent: dict[str, None] = {}
        # The stored ends of lists, which the digests of new typed items cover.
        self._ends: dict[str, bytes | None] = {}
        # The keys whose stored values are known to have no companion.
        self._plain: set[str] = set()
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
            self._change(key, packed)

    def append(self, key: str, item: object) -> None:
        """Adds a copy of `item` to a list, without writing the rest again.

        A key without a value becomes a list, and any other value fails the turn.
        """
        self._check_change(key)
        packed = self._pack(key, item)

        with self._lock:
            changed = self._list_of(key)
            changed.add(key, packed.data, [packed.shape])
            self._change(key, changed)

    def delete(self, key: str) -> None:
        """Removes a key, which need not exist."""
        self._check_change(key)
        with self._lock:
            self._change(key, None)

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
        await self._send_changes(is_ordered=True)
        await self._run.request([("save", {})], is_ordered=True)

    def _change(self, key: str, change: _Value | _List | None) -> None:
        """Needs the lock."""
        self._changes[key] = change
        self._unsent[key] = None

    async def _send_changes(self, *, is_ordered: bool) -> None:
        while True:
            with self._lock:
                if not (unread := [key for key in self._unsent if self._needs_end(key)]):
                    changes = [one for key in self._unsent for one in self._commands(key)]
                    self._unsent.clear()
                    return self._run.change_state(changes)

            parts = [_part(key, companions.CONTEXT_ITEMS) for key in unread]
            for key, (news, data) in zip(unread, await self._read(parts, is_ordered), strict=True):
                self._ends[key] = part_of(data, news.get("data"))

    def _needs_end(self, key: str) -> bool:
        change = self._changes[key]
        is_typed_append = isinstance(change, _List) and change.extends_stored and any(change.shapes)
        return is_typed_append and key not in self._ends

    def _commands(self, key: str) -> Iterator[tuple[str, str, bytes | None]]:
        """Yields the changes of a key and its companion."""
        change = self._changes[key]
        whole = change.copy() if isinstance(change, _List) else change
        records = _records(whole, self._ends.get(key))

        if isinstance(whole, _Items) and whole.extends_stored:
            yield "set_appended", key, whole.data
            # An earlier save of this turn may have changed the companion.
            if key in self._typed:
                yield "set_appended", companions.key_of(key), compact_json(records)
        else:
            yield "set", key, whole.data if whole else None
            if key in self._typed or key not in self._plain:
                yield "set", companions.key_of(key), compact_json(records) if records else None

    async def _read(self, parts: list[object], is_ordered: bool) -> list[tuple[Json, bytes]]:
        """Reads parts of the state as it was before the turn."""
        asked = [("read", {"part": part, "is_ordered": is_ordered}) for part in parts]
        return await self._run.request(asked, is_ordered=is_ordered)

    async def _read_stored(self, key: str, last: int | None) -> tuple[bytes | None, bytes | None]:
        """Returns a value and its companion."""
        parts = [_part(key, companions.with_context(last)), _part(companions.key_of(key), last)]
        (value, data), (types, types_data) = await self._read(parts, self._run.is_ordered_caller())

        if "error" in value:
            raise PermanentError(value["error"])
        if not ("data" in types or "error" in types):
            self._plain.add(key)
        return part_of(data, value.get("data")), part_of(types_data, types.get("data"))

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

        changed = _List(extends_stored=True)
        for item in items:
            packed = self._pack(key, item)
            changed.add(key, packed.data, [packed.shape])
        with self._lock:
            if self._is_replaced(key) and key not in self._plain:
                self._typed.add(key)
            self._change(key, changed)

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

        stored = None
        if not self._is_replaced(key):
            stored = await self._read_stored(key, last)
        elif self._run.is_ordered_caller():
            # The order of branches must not depend on which reads need the cluster.
            await self._run.request([("wait", {"operations": []})], is_ordered=True)

        # Another branch may have changed the key during the read.
        if not (stored or self._is_replaced(key)):
            stored = await self._read_stored(key, last)
        with self._lock:
            change = self._changes.get(key)
            own = change.copy(last) if isinstance(change, _List) else change
            data, companion = stored if stored and not self._is_replaced(key) else (None, None)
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
        is_ordered = self._run.is_ordered_caller()
        asked = ("read", {"part": "keys", "is_ordered": is_ordered})
        [(news, data)] = await self._run.request([asked], is_ordered=is_ordered)

        with self._lock:
            exists = dict.fromkeys(json.loads(part_of(data, news["data"]) or b""), True)
            exists |= {key: change is not None for key, change in self._changes.items()}
        return sorted(
            key for key in exists if exists[key] and not key.startswith(companions.PREFIX)
        )


def _part(key: str, last: int | None) -> object:
    return {"value": key} if last is None else {"last": [key, last]}


def _records(change: _Value | _Items | None, stored_end: bytes | None) -> list[companions.Record]:
    if isinstance(change, _Value) and change.shape:
        return companions.of_value(json.loads(change.data), change.shape)
    if not (isinstance(change, _Items) and any(change.shapes)):
        return []

    before = []
    if change.extends_stored:
        # The cluster refuses an append to anything but a list.
        with suppress(ValueError):
            before = json.loads(stored_end or b"[]")
    return companions.of_items(before, json.loads(change.data), change.shapes)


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
