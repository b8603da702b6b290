"""Combines the shapes of a container's items, so that uniform items share one."""

import itertools
import json
from collections.abc import Iterator, Sequence
from typing import Any

# `None` for plain JSON, the name of a scalar type, a dict of the members' shapes, or a list that
# starts with a tag and ends with the shape to apply first.
Shape = Any

# The members of a short array are listed by index, like the fields of an object.
_SHORT_ITEMS_MAX = 16
# Items that have more fields between them are no rows of one table.
_MERGED_FIELDS_MAX = 256


def of_array(shapes: Sequence[Shape], forms: Sequence[Any]) -> Shape:
    """`forms` are the JSON values of the items."""
    if not any(shapes):
        return None
    if common := _common(shapes, forms):
        return ["each", common]
    if len(shapes) <= _SHORT_ITEMS_MAX:
        return {str(index): shape for index, shape in enumerate(shapes) if shape}

    numbers: dict[str, int] = {}
    runs = []
    for text, run in itertools.groupby(map(json.dumps, shapes)):
        runs += [numbers.setdefault(text, len(numbers)), len(list(run))]
    return ["runs", [json.loads(text) for text in numbers], runs]


def of_object(shapes: dict[str, Shape], forms: dict[str, Any]) -> Shape:
    if not any(shapes.values()):
        return None
    if common := _common(list(shapes.values()), list(forms.values())):
        return ["each", common]
    return {key: shape for key, shape in shapes.items() if shape}


def member(shape: Shape, key: str | int) -> Shape:
    """The shape of one member of an object or an array, unless `shape` has runs."""
    if isinstance(shape, dict):
        return shape.get(str(key))
    return shape[1] if tag_of(shape) == "each" else None


def items(shape: Shape, count: int) -> Iterator[Shape]:
    """The shapes of an array's items, whatever container the array stands for."""
    shape = _innermost(shape)
    if tag_of(shape) != "runs":
        return (member(shape, index) for index in range(count))

    _, table, runs = shape
    pairs = zip(runs[::2], runs[1::2], strict=True)
    listed = (itertools.repeat(table[number], length) for number, length in pairs)
    return itertools.islice(itertools.chain(*listed, itertools.repeat(None)), count)


def tag_of(shape: Shape) -> str | None:
    return str(shape[0]) if isinstance(shape, list) and len(shape) > 1 else None


def applies_to_null(shape: Shape) -> bool:
    """Null stays null under any shape that does not have the value itself."""
    return tag_of(_innermost(shape)) == "value"


def is_structure(shape: Shape) -> bool:
    """Whether the value is a plain object or array, although its members may not be."""
    return isinstance(shape, dict) or tag_of(shape) in ("each", "runs")


def _innermost(shape: Shape) -> Shape:
    while tag_of(shape) not in (None, "each", "runs", "value"):
        shape = shape[-1]
    return shape


def _common(shapes: Sequence[Shape], forms: Sequence[Any]) -> Shape:
    """A shape that restores every item. Rows have one even if some have null for a date."""
    common = None
    for shape in shapes:
        common = _merge(common, shape)
    return common if all(map(_covers, itertools.repeat(common), shapes, forms)) else None


def _merge(one: Shape, other: Shape) -> Shape:
    """Returns a candidate, which `_covers` has to confirm."""
    if one is None or other is None or one == other:
        return one or other

    if isinstance(one, dict) and isinstance(other, dict) and len(one) < _MERGED_FIELDS_MAX:
        return one | {key: _merge(one.get(key), shape) for key, shape in other.items()}
    if _differ_only_inside(one, other):
        return [*one[:-1], _merge(one[-1], other[-1])]
    return other if tag_of(one) == "each" and isinstance(other, dict) else one


def _covers(common: Shape, own: Shape, form: Any) -> bool:
    """Whether `common` makes the same value of `form` as `own` does."""
    if common == own:
        return True
    if form is None:
        return not (applies_to_null(common) or applies_to_null(own))

    if _has_members(common) and (own is None or _has_members(own)):
        if not isinstance(form, dict | list):
            return own is None
        members = form.items() if isinstance(form, dict) else enumerate(form)
        return all(_covers(member(common, key), member(own, key), it) for key, it in members)

    return _differ_only_inside(common, own) and _covers(common[-1], own[-1], form)


def _has_members(shape: Shape) -> bool:
    return isinstance(shape, dict) or tag_of(shape) == "each"


def _differ_only_inside(one: Shape, other: Shape) -> bool:
    is_wrapper = tag_of(one) not in (None, "runs", "value")
    return is_wrapper and isinstance(other, list) and one[:-1] == other[:-1]
