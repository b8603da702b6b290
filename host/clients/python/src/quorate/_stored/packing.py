"""Splits a value into its JSON form and its shape. `unpacking` is the inverse."""

import json
import marshal
import math
import sys
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, time, timezone
from enum import Enum
from types import FunctionType
from typing import Any

from .._annotations import is_pydantic, is_secret, messages_adapter
from .._json_form import SECRET_MASK, Opaque, dump_model, reads_its_aliases
from . import classes, scalars, shapes
from .classes import Known
from .shapes import Shape
from .unpacking import FACTORIES, Unpacker

# A value's JSON form, and its shape.
Pair = tuple[Any, Shape]

_PLAIN = (str, int, bool, type(None))
# A factory that uses only these names has no effects, and always makes the same value.
_PURE_NAMES = {*FACTORIES, "defaultdict", "collections"}


class Unstorable(TypeError):
    """The message names the place in the value."""


@dataclass(slots=True)
class Packed:
    data: bytes
    # The parsed `data`, which shares nothing with the value.
    form: Any
    shape: Shape = None
    classes: Known = field(default_factory=dict)
    # Why parts of the value can come back only if the reader declares their type.
    losses: list[str] = field(default_factory=list)


def new_encoder(*, ensure_ascii: bool) -> json.JSONEncoder:
    # The recursion limit ends a cycle too, and costs less. The sandbox's stack may not reach it.
    return json.JSONEncoder(
        allow_nan=False,
        separators=(",", ":"),
        ensure_ascii=ensure_ascii,
        check_circular=sys.platform == "wasi",
    )


def pack(value: Any, encoder: json.JSONEncoder) -> Packed:
    """Raises `Unstorable`."""
    # Most values are plain JSON, and native code shows that much faster than a walk would:
    # `marshal` refuses every subclass, and a key that JSON changes makes the copy differ.
    try:
        marshal.dumps(value)
        text = encoder.encode(value)
    except (TypeError, ValueError, RecursionError):
        pass
    else:
        form = json.loads(text)
        if form == value:
            return Packed(_to_bytes(text), form)

    packer = _Packer()
    try:
        form, shape = packer.pack(value, "$", exact=False)
        text = encoder.encode(form)
    except Unstorable:
        raise
    except Exception as error:
        # The value may be nested too deeply, or a property of the program's may raise.
        raise Unstorable(f"reading the value raised {error!r:.200}") from error
    return Packed(_to_bytes(text), form, shape, packer.classes, packer.losses)


def _to_bytes(text: str) -> bytes:
    # A lone surrogate has no UTF-8 form, and becomes a JSON escape.
    return text.encode(errors="backslashreplace")


class _Packer:
    """Unless `exact` is set, as in a key, a set or an instance of a class, a tuple becomes a list."""

    def __init__(self) -> None:
        self.classes: Known = {}
        self.losses: list[str] = []
        self._ancestors: set[int] = set()

    def pack(self, value: Any, path: str, *, exact: bool = True) -> Pair:
        cls = type(value)
        if cls in _PLAIN:
            return value, None
        if cls is float:
            return (value, None) if math.isfinite(value) else (json.dumps(value), "float")
        if cls in scalars.BY_CLASS:
            return _scalar(cls, value)

        if id(value) in self._ancestors:
            raise Unstorable(f"the reference at {path} is circular")
        self._ancestors.add(id(value))
        try:
            return self._compound(value, path, exact)
        finally:
            self._ancestors.remove(id(value))

    def _compound(self, value: Any, path: str, exact: bool) -> Pair:
        cls = type(value)
        if isinstance(value, Enum):
            return self._enum(value, path)
        if base := classes.container_base(cls):
            if cls is base:
                return self._container(base, value, path, exact)
            return self._container_subclass(base, value, path)
        if base := next((it for it in cls.__mro__ if _is_scalar(it)), None):
            return self._scalar_subclass(base, value, path)

        if adapter := messages_adapter(cls):
            return self._message(adapter, value, path)
        if is_secret(cls):
            secret, shape = self.pack(value.get_secret_value(), path)
            return SECRET_MASK, ["value", secret, ["secret", self._name(cls), shape]]
        if classes.is_url(cls):
            return str(value), ["pydantic-url", self._name(cls), None]
        if classes.is_model(cls) or (is_pydantic(cls) and classes.is_record(cls)):
            return self._model(value, path)
        if classes.is_record(cls) and not isinstance(value, Opaque):
            return self._record(value, path)
        if cls is range:
            return [value.start, value.stop, value.step], ["range", None]

        raise Unstorable(
            f"the {cls.__name__} at {path} could not be restored;"
            " use plain data, a dataclass or a pydantic model"
        )

    def _name(self, cls: type) -> str:
        name = classes.name_of(cls)
        self.classes[name] = cls
        return name

    def _lost(self, cls: type, reason: object, inner: Shape) -> Shape:
        self.losses.append(f"a {cls.__name__} would lose a part: {reason}")
        return ["lost", self._name(cls), inner]

    def _array(self, items: Iterable[Any], path: str, exact: bool = True) -> Pair:
        pairs = [self.pack(it, f"{path}[{n}]", exact=exact) for n, it in enumerate(items)]
        return _array_of(pairs)

    def _container(self, base: Any, value: Any, path: str, exact: bool) -> Pair:
        """Uses the methods of `base`, which show what a subclass really holds."""
        if issubclass(base, dict):
            form, shape = self._mapping(list(base.items(value)), path, exact)
            if base is defaultdict:
                return form, self._with_factory(value, path, shape)
            return form, ["ordered-dict", shape] if base is OrderedDict else shape

        items = base.__iter__(value)
        if base in (set, frozenset):
            pairs = [self.pack(item, f"an item of {path}") for item in items]
            # Sorted, because a set's order differs between processes.
            form, shape = _array_of(sorted(pairs, key=lambda pair: json.dumps(pair[0])))
            return form, [base.__name__, shape]

        form, shape = self._array(items, path, exact)
        if base is deque:
            return form, ["deque", value.maxlen, shape]
        return form, ["tuple", shape] if base is tuple and exact else shape

    def _mapping(self, items: list[tuple[Any, Any]], path: str, exact: bool) -> Pair:
        keys = [self.pack(key, f"a key of {path}") for key, _ in items]
        values = [self.pack(item, f"{path}[{key!r}]", exact=exact) for key, item in items]

        texts, key_shape = _array_of([_as_text(*key) for key in keys])
        if len(set(texts)) < len(texts):
            # An object cannot have both 1 and "1".
            entries = [_array_of(entry) for entry in zip(keys, values, strict=True)]
            form, shape = _array_of(entries)
            return form, ["map", shape]

        form, shape = _object_of(dict(zip(texts, values, strict=True)))
        return form, ["keys", key_shape, shape] if key_shape else shape

    def _with_factory(self, value: Any, path: str, inner: Shape) -> Shape:
        factory = value.default_factory
        if factory is None:
            return ["defaultdict", None, inner]
        if isinstance(factory, type) and FACTORIES.get(factory.__name__) is factory:
            return ["defaultdict", factory.__name__, inner]

        if not _is_constant(factory):
            reason = f"the default_factory at {path} could not be restored"
            return self._lost(type(value), reason, inner)
        return ["defaultdict", list(self.pack(factory(), f"the default of {path}")), inner]

    def _container_subclass(self, base: Any, value: Any, path: str) -> Pair:
        cls = type(value)
        form, shape = self._container(base, value, path, exact=True)
        try:
            base.__new__(cls)
            # Some classes offer their items as attributes in this way.
            is_own_dict = getattr(value, "__dict__", None) is value
            attributes = "items" if is_own_dict else self._attributes(value, path)
        except TypeError as error:
            return form, self._lost(cls, f"at {path}, {error}", shape)
        return form, ["subclass", self._name(cls), attributes, shape]

    def _scalar_subclass(self, base: Any, value: Any, path: str) -> Pair:
        cls = type(value)
        if base in scalars.BY_CLASS:
            form, shape = _scalar(base, value)
        else:
            # Unlike the constructor, this ignores the subclass's `__str__` and the like.
            form, shape = self.pack(base.__getnewargs__(value)[0], path)

        content = Unpacker().unpack(form, shape)
        with suppress(TypeError, AttributeError):
            if classes.new_subclass(cls, content) == value:
                return form, ["subclass", self._name(cls), self._attributes(value, path), shape]

        # The UUID of a database driver, for example, equals the plain one.
        if content == value or shape == "float":
            return form, shape
        return form, self._lost(cls, f"the value at {path} is no plain {base.__name__}", shape)

    def _attributes(self, value: object, path: str) -> list[Any] | None:
        found = classes.attributes(value)
        pairs = {name: self.pack(item, f"{path}.{name}") for name, item in found.items()}
        return list(_object_of(pairs)) if pairs else None

    def _enum(self, member: Enum, path: str) -> Pair:
        name = self._name(type(member))
        try:
            form, shape = self.pack(member.value, path)
        except Unstorable:
            return member.name, ["member", name, None]

        # No other shape applies to null.
        if form is None:
            return None, ["value", member.name, ["member", name, None]]
        return form, ["enum", name, shape]

    def _record(self, value: Any, path: str) -> Pair:
        # A field with `init=False` may have no value yet.
        names = [name for name in classes.field_names(value) if hasattr(value, name)]
        fields = {name: self.pack(getattr(value, name), f"{path}.{name}") for name in names}
        form, shape = _object_of(fields)

        others = {name: it for name, it in classes.attributes(value).items() if name not in fields}
        hidden, error = self._storable(others, path)
        if hidden:
            shape = ["with", *_object_of(hidden), shape]
        if error:
            return form, self._lost(type(value), error, shape)
        return form, ["object", self._name(type(value)), shape]

    def _storable(
        self, attributes: dict[str, Any], path: str
    ) -> tuple[dict[str, Pair], Unstorable | None]:
        """Packs the attributes that can be restored, and returns the error of another."""
        pairs = {}
        failure = None
        for name, item in attributes.items():
            try:
                pairs[name] = self.pack(item, f"{path}.{name}")
            except Unstorable as error:
                failure = failure or error
        return pairs, failure

    def _message(self, adapter: Any, message: Any, path: str) -> Pair:
        """Only Pydantic AI's adapter knows the stored form of its messages."""
        try:
            text = adapter.dump_json([message])
            is_equal = adapter.validate_json(text) == [message]
        except ValueError:
            return self._record(message, path)

        [form] = json.loads(text)
        if is_equal:
            return form, ["message", self._name(type(message)), None]
        return form, ["value", *self._record(message, path)]

    def _model(self, model: Any, path: str) -> Pair:
        """The form is pydantic's own. The shape has whatever that form masks, changes or omits."""
        cls = type(model)
        if classes.is_model(cls):
            fields = {name: it for name, it in vars(model).items() if name in cls.model_fields}
            unset = [name for name in fields if name not in model.model_fields_set]
            values = fields | (model.__pydantic_extra__ or {}) | (model.__pydantic_private__ or {})
            head = ["model", self._name(cls), unset]
        else:
            values = classes.attributes(model)
            head = ["object", self._name(cls)]
        pairs, error = self._storable(values, path)

        try:
            form = dump_model(model, path)
            json.dumps(form, allow_nan=False)
        except (TypeError, ValueError):
            if error:
                raise error from None
            form = {name: it for name, (it, _) in pairs.items()}
            return form, [*head, _object_of(pairs)[1]]

        shape = self._from_dump(cls, form, values, pairs)
        if error is None:
            return form, [*head, shape]

        # A custom type may have a validator that makes it from its JSON.
        with suppress(Exception):
            content = Unpacker(self.classes).unpack(form, shape)
            if classes.validated(cls, content) == model:
                return form, ["validated", self._name(cls), shape]
        return form, self._lost(cls, error, shape)

    def _from_dump(
        self, cls: Any, dump: Any, values: dict[str, Any], pairs: dict[str, Pair]
    ) -> Shape:
        """The shape that turns a model's dump into a dict of its attributes."""
        is_root = getattr(cls, "__pydantic_root_model__", False)
        members = {"root": dump} if is_root else dump if isinstance(dump, dict) else {}

        names = {}
        member_shapes = dict.fromkeys(members)
        hidden = {}
        for name in values:
            key = _alias(cls, name)
            if key not in members:
                fit = None
            elif name in pairs:
                fit = self._fit(members[key], pairs[name])
            else:
                fit = members[key], None

            if fit:
                names[key] = name
                member_shapes[key] = fit[1]
            elif name in pairs:
                hidden[name] = pairs[name]

        if not names or dump is None:
            return ["value", *_object_of(pairs)]

        shape = shapes.of_object(member_shapes, members)
        changed = {key: names.get(key) for key in members if names.get(key) != key}
        if is_root:
            shape = ["root", member_shapes["root"]]
        elif changed:
            shape = ["rename", changed, shape]
        return ["with", *_object_of(hidden), shape] if hidden else shape

    def _fit(self, dumped: Any, pair: Pair) -> Pair | None:
        """Returns `dumped` with a shape that makes the packed value of it, if there is one."""
        form, shape = pair
        if dumped == form:
            return dumped, shape

        # pydantic writes `Z` for UTC, for example.
        for candidate in (shape, "utf-8") if shape == "bytes" else (shape,):
            with suppress(Unstorable):
                restored = Unpacker(self.classes).unpack(dumped, candidate)
                if _Packer().pack(restored, "") == pair:
                    return dumped, candidate
        return None


def _is_scalar(cls: type) -> bool:
    return cls in (str, int, float) or cls in scalars.BY_CLASS


def _scalar(base: type, value: Any) -> Pair:
    scalar = scalars.BY_CLASS[base]
    shape: Shape = scalar.tag
    if isinstance(value, datetime | time):
        shape = _with_zone(value, ["fold", shape] if value.fold else shape)
    return scalar.format(value), shape


def _with_zone(value: datetime | time, shape: Shape) -> Shape:
    """The text has only the offset, which is all that remains of another library's zone."""
    zone = value.tzinfo
    zoneinfo = sys.modules.get("zoneinfo")
    if zoneinfo and isinstance(zone, zoneinfo.ZoneInfo) and zone.key:
        return ["zone", zone.key, shape]
    if isinstance(zone, timezone) and value.tzname() != str(timezone(zone.utcoffset(None))):
        return ["zone-name", value.tzname(), shape]
    return shape


def _is_constant(factory: Callable[[], object]) -> bool:
    """Recognizes `lambda: 0` and `lambda: defaultdict(list)`."""
    if not isinstance(factory, FunctionType) or factory.__closure__ or factory.__code__.co_argcount:
        return False

    codes = [factory.__code__]
    for code in codes:
        codes += [it for it in code.co_consts if isinstance(it, type(code))]
    return all(_PURE_NAMES.issuperset(code.co_names) for code in codes)


def _alias(cls: Any, name: str) -> str:
    fields = getattr(cls, "__pydantic_fields__", None) or getattr(cls, "model_fields", {})
    alias = getattr(fields.get(name), "serialization_alias", None)
    return alias if alias and reads_its_aliases(cls) else name


def _as_text(form: Any, shape: Shape) -> Pair:
    if isinstance(form, str):
        return form, shape
    return json.dumps(form, separators=(",", ":")), ["json", shape]


def _array_of(pairs: Iterable[Pair]) -> Pair:
    listed = list(pairs)
    forms = [form for form, _ in listed]
    return forms, shapes.of_array([shape for _, shape in listed], forms)


def _object_of(pairs: dict[str, Pair]) -> Pair:
    forms = {key: form for key, (form, _) in pairs.items()}
    return forms, shapes.of_object({key: shape for key, (_, shape) in pairs.items()}, forms)
