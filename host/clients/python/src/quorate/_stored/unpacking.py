"""Restores a value from its JSON form and its shape. `packing` is the inverse."""

import json
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from datetime import datetime, timezone
from decimal import Decimal
from enum import Enum
from functools import partial
from typing import Any

from .._annotations import is_pydantic, is_secret, messages_adapter
from . import classes, scalars, shapes
from .shapes import Shape

# The factories of a `defaultdict` that are recorded by name.
FACTORIES: dict[str, type] = {
    cls.__name__: cls
    for cls in (bool, int, float, str, bytes, list, tuple, dict, set, frozenset)
    + (Counter, Decimal, OrderedDict, deque)
}

# What a shape that does not fit its JSON can cause.
_MISFITS = (TypeError, ValueError, LookupError, AttributeError, ArithmeticError)


class Unpacker:
    """A part whose shape is unknown or does not fit, as another language's may, stays JSON.

    An instance whose class is gone becomes its plain content, and `missing` says why.
    """

    def __init__(self, known: classes.Known | None = None) -> None:
        self.missing: list[str] = []
        self._known = known or {}
        self._found: dict[tuple[str, str], type | None] = {}

    def unpack(self, form: Any, shape: Shape) -> Any:
        if shape is None:
            return form
        try:
            return self._unpack(form, shape)
        except _MISFITS:
            return form

    def _unpack(self, form: Any, shape: Shape) -> Any:
        tag = shapes.tag_of(shape)
        if tag == "value":
            # The result must not share its lists with the shape, which other items may use too.
            return self.unpack(json.loads(json.dumps(shape[1])), shape[2])
        if form is None and not shapes.applies_to_null(shape):
            return None

        if isinstance(shape, str):
            return scalars.PARSERS[shape](form)
        if shapes.is_structure(shape):
            return self._members(form, shape)
        if tag == "json":
            return self.unpack(json.loads(form), shape[1])
        if tag in _BUILDERS:
            return self._instance(form, *shape)

        *arguments, inner = shape[1:]
        return _WRAPPERS[shape[0]](self, self.unpack(form, inner), *arguments)

    def _members(self, form: Any, shape: Shape) -> Any:
        if isinstance(form, dict):
            return {key: self.unpack(it, shapes.member(shape, key)) for key, it in form.items()}
        if isinstance(form, list):
            return list(map(self.unpack, form, shapes.items(shape, len(form))))
        return form

    def _instance(self, form: Any, tag: str, name: str, *rest: Any) -> Any:
        *arguments, inner = rest
        missing_before = len(self.missing)
        content = self.unpack(form, inner)
        # An instance with a dict in place of a field's class would pass for a sound one.
        if len(self.missing) > missing_before:
            return content

        is_kind, build = _BUILDERS[tag]
        if (cls := self._class(tag, name, is_kind)) is None:
            self.missing.append(f"the class {name} is not loaded; import it when the worker starts")
            return content

        try:
            return build(self, cls, content, *arguments)
        except (classes.Unfit, *_MISFITS) as error:
            self.missing.append(f"it no longer fits the class {name}: {error}")
            return content

    def _class(self, tag: str, name: str, is_kind: Callable[[type], bool]) -> type | None:
        if (known := self._known.get(name)) and is_kind(known):
            return known
        if (tag, name) not in self._found:
            self._found[tag, name] = classes.find(name, is_kind)
        return self._found[tag, name]

    def _subclass(self, cls: type, content: Any, attributes: Any) -> Any:
        instance = classes.new_subclass(cls, content)
        if attributes == "items":
            return classes.set_attributes(instance, {"__dict__": instance})
        return classes.set_attributes(instance, self.unpack(*attributes) if attributes else {})

    def _keys(self, content: dict[str, Any], key_shape: Shape) -> Any:
        return dict(zip(self.unpack(list(content), key_shape), content.values(), strict=True))

    def _with(self, content: dict[str, Any], form: Any, shape: Shape) -> Any:
        return content | self.unpack({}, ["value", form, shape])

    def _defaultdict(self, content: dict[Any, Any], factory: Any) -> Any:
        if isinstance(factory, list):
            return defaultdict(partial(self.unpack, {}, ["value", *factory]), content)
        return defaultdict(factory and FACTORIES[factory], content)

    def _zone(self, moment: Any, key: str) -> Any:
        # Importing this takes several milliseconds, and few programs need it.
        import zoneinfo

        try:
            zone = zoneinfo.ZoneInfo(key)
        except (zoneinfo.ZoneInfoNotFoundError, OSError):
            self.missing.append(f"the time zone {key} is unknown here; install tzdata")
            return moment

        local = moment.replace(tzinfo=zone)
        # The zone's rules may have changed since, but the instant must not.
        if isinstance(moment, datetime) and local.utcoffset() != moment.utcoffset():
            return moment.astimezone(zone)
        return local

    def _lost(self, content: Any, name: str) -> Any:
        self.missing.append(f"an instance of {name} was stored without some of its parts")
        return content


def _rename(content: dict[str, Any], names: dict[str, str | None]) -> dict[str, Any]:
    renamed = ((names.get(key, key), item) for key, item in content.items())
    return {name: item for name, item in renamed if name is not None}


def _name_zone(moment: Any, name: str) -> Any:
    return moment.replace(tzinfo=timezone(moment.utcoffset(), name))


def _parse_message(cls: type, form: Any) -> Any:
    return messages_adapter(cls).validate_json(json.dumps([form]))[0]


def _is_enum(cls: type) -> bool:
    return issubclass(cls, Enum)


def _extends_builtin(cls: type) -> bool:
    has_scalar_base = issubclass(cls, (str, int, float, *scalars.BY_CLASS))
    return has_scalar_base or classes.container_base(cls) is not None


# Each takes the unpacker, the value that the inner shape has made, and the shape's arguments.
_WRAPPERS: dict[str, Callable[..., Any]] = {
    "tuple": lambda _, items: tuple(items),
    "set": lambda _, items: set(items),
    "frozenset": lambda _, items: frozenset(items),
    "deque": lambda _, items, maxlen: deque(items, maxlen),
    "range": lambda _, bounds: range(*bounds),
    "map": lambda _, entries: dict(entries),
    "keys": Unpacker._keys,
    "ordered-dict": lambda _, content: OrderedDict(content),
    "defaultdict": Unpacker._defaultdict,
    "fold": lambda _, moment: moment.replace(fold=1),
    "zone": Unpacker._zone,
    "zone-name": lambda _, moment, name: _name_zone(moment, name),
    "root": lambda _, root: {"root": root},
    "rename": lambda _, content, names: _rename(content, names),
    "with": Unpacker._with,
    "lost": Unpacker._lost,
}

# The same for shapes that name a class: the test of its kind, and the maker of its instance.
_BUILDERS: dict[str, tuple[Callable[[type], bool], Callable[..., Any]]] = {
    "enum": (_is_enum, lambda _, cls, value: cls(value)),
    "member": (_is_enum, lambda _, cls, name: cls[name]),
    "subclass": (_extends_builtin, Unpacker._subclass),
    "object": (classes.is_record, lambda _, cls, values: classes.new_record(cls, values)),
    "model": (classes.is_model, lambda _, *arguments: classes.new_model(*arguments)),
    "validated": (is_pydantic, lambda _, cls, values: classes.validated(cls, values)),
    "secret": (is_secret, lambda _, cls, secret: cls(secret)),
    "pydantic-url": (classes.is_url, lambda _, cls, text: cls(text)),
    "message": (
        lambda cls: messages_adapter(cls) is not None,
        lambda _, cls, form: _parse_message(cls, form),
    ),
}
