"""Keeps the shapes of a session's value under a second key, its companion.

A companion is a list of records, each with a shape and the digests of the JSON that it is for. So
no shape applies to what another program has written since. `docs/reference/session-protocol.md`
specifies the format.
"""

import binascii
import hashlib
import itertools
import json
from collections import defaultdict
from collections.abc import Sequence
from typing import Any

from .._values import tail
from . import shapes
from .shapes import Shape
from .unpacking import Unpacker

PREFIX = "$types/"
# An item's digest also covers this many items before it, which tell equal items apart.
CONTEXT_ITEMS = 8

# The API's limit on a key.
_KEY_BYTES_MAX = 256
_DIGEST_LENGTH = 16
# Bounds what a read of a list's last items fetches in vain.
_RECORD_DIGESTS_MAX = 64

Record = list[Any]

_encoder = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False)


def key_of(key: str) -> str:
    if len((PREFIX + key).encode(errors="replace")) <= _KEY_BYTES_MAX:
        return PREFIX + key
    return PREFIX + hashlib.sha256(key.encode(errors="replace")).hexdigest()


def with_context(last: int | None) -> int | None:
    """The number of items to read, so that the `last` ones can be restored."""
    return last and min(last + CONTEXT_ITEMS, 2**64 - 1)


def of_value(form: Any, shape: Shape) -> list[Record]:
    """A list's items get records of their own, because it may grow or be read in part."""
    is_list = isinstance(form, list)
    records = []
    if shape and not (is_list and shapes.is_structure(shape)):
        records.append([shape, _value_digest(form)])
    if shape and is_list:
        records += of_items([], form, list(shapes.items(shape, len(form))))
    return records


def of_items(before: list[Any], forms: list[Any], item_shapes: Sequence[Shape]) -> list[Record]:
    """`before` has the items that precede `forms`, or at least the last `CONTEXT_ITEMS`."""
    digests = tail(_item_digests(tail(before, CONTEXT_ITEMS) + forms), len(forms))
    typed = [pair for pair in zip(item_shapes, digests, strict=True) if pair[0]]

    records = []
    for shape, run in itertools.groupby(typed, key=lambda pair: pair[0]):
        shared = [digest for _, digest in run]
        for start in range(0, len(shared), _RECORD_DIGESTS_MAX):
            records.append([shape, "".join(shared[start : start + _RECORD_DIGESTS_MAX])])
    return records


def restore(unpacker: Unpacker, form: Any, companion: bytes | None) -> Any:
    """Restores a whole value."""
    if not (by_digest := _parse(companion)):
        return form
    if whole := by_digest.get(_value_digest(form)):
        return unpacker.unpack(form, whole[-1])
    return _items(unpacker, form, by_digest, None) if isinstance(form, list) else form


def restore_items(
    unpacker: Unpacker, forms: list[Any], companion: bytes | None, last: int | None
) -> list[Any]:
    """Restores a list, or its `last` items from at least `with_context(last)`."""
    if by_digest := _parse(companion):
        return _items(unpacker, forms, by_digest, last)
    return forms if last is None else tail(forms, last)


def _items(
    unpacker: Unpacker, forms: list[Any], by_digest: dict[str, list[Shape]], last: int | None
) -> list[Any]:
    count = len(forms) if last is None else last
    forms = tail(forms, count + CONTEXT_ITEMS)

    # Items may differ only in their shapes, as secrets do. So each uses up its record.
    items = []
    pairs = list(zip(forms, _item_digests(forms), strict=True))
    for form, digest in reversed(tail(pairs, count)):
        left = by_digest.get(digest)
        items.append(unpacker.unpack(form, left.pop()) if left else form)
    return items[::-1]


def _parse(companion: bytes | None) -> dict[str, list[Shape]]:
    by_digest = defaultdict(list)
    try:
        for shape, digests in json.loads(companion) if companion else ():
            for start in range(0, len(digests), _DIGEST_LENGTH):
                by_digest[digests[start : start + _DIGEST_LENGTH]].append(shape)
    except (TypeError, ValueError, LookupError):
        # Another program has used the key.
        return {}
    return by_digest


def _value_digest(form: Any) -> str:
    return _checksum(_encoder.encode(form)) + _checksum("value")


def _item_digests(forms: list[Any]) -> list[str]:
    sums = [_checksum(_encoder.encode(form)) for form in forms]
    return [
        own + _checksum("".join(sums[max(index - CONTEXT_ITEMS, 0) : index]))
        for index, own in enumerate(sums)
    ]


def _checksum(text: str) -> str:
    return f"{binascii.crc32(text.encode(errors='backslashreplace')):08x}"
