"""Converts parsed JSON to the type that an annotation names. `_json_form` is the inverse.

A step's result or a value of the state may be more than JSON. Its parts that have the annotated
type already stay as they are.
"""

import collections
import dataclasses
import functools
import importlib
import inspect
import json
import re
import reprlib
import types
import typing
from collections import abc
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, get_args, get_origin
from uuid import UUID

from ._annotations import (
    LocalTypes,
    alias_target,
    field_types,
    is_alias,
    is_pydantic,
    messages_adapter,
    return_type,
)
from ._json_form import Opaque, json_form

Decoder = Callable[[Any], Any]
# Takes a value and its path, such as `items[2].price`. The path of the whole value is empty.
_Convert = Callable[[Any, str], Any]

JSON_TYPES = frozenset([dict, list, str, int, float, bool, types.NoneType])

_QUALIFIERS = (typing.Annotated, typing.Final, typing.Required, typing.NotRequired)
_ABSTRACT: dict[type, type] = {
    abc.Iterable: list,
    abc.Collection: list,
    abc.Sequence: list,
    abc.MutableSequence: list,
    abc.Set: set,
    abc.MutableSet: set,
    abc.Mapping: dict,
    abc.MutableMapping: dict,
}
_DURATION = re.compile(r"(-?)P(?=.)(?:(\d+)D)?(?:T(?=.)(?:(\d+)H)?(?:(\d+)M)?(?:([\d.]+)S)?)?")


class Mismatch(ValueError):
    """A value does not have the annotated type. The message names the field."""


def decoder(annotation: object, *, is_stored: bool = False) -> Decoder:
    """Returns a function that converts parsed JSON to `annotation`, or raises `Mismatch`.

    Raises `TypeError` if values of this type cannot be decoded. If the value `is_stored` with its
    types, the annotation may also have classes without a JSON form, such as `bytes`.
    """
    built = _build(annotation, {}, is_stored)
    if isinstance(built, str):
        raise TypeError(built)
    return built.decode


def result_decoder(function: object) -> Decoder | None:
    """Returns the decoder of a function's return annotation, or `None` to convert nothing.

    An annotation that names only types of the `json` module is not enforced: programs rely on
    getting a list for a tuple, and their annotations need not be right.
    """
    try:
        if _is_plainly_json(function):
            return None
        annotation, local_types = return_type(function)
        built = _build(annotation, local_types)
    except Exception:  # noqa: BLE001 - evaluating an annotation can raise anything
        return None

    return built.decode if isinstance(built, _Built) and built.beyond_json else None


def _is_plainly_json(function: object) -> bool:
    """Recognizes the most common steps without evaluating their annotations."""
    if not isinstance(function, types.FunctionType) or hasattr(function, "__wrapped__"):
        return False
    try:
        return function.__annotations__.get("return") in (None, str, int, float, bool, list, dict)
    except NameError:  # from Python 3.14 on, a parameter's annotation is evaluated here too
        return False


class _Built(typing.NamedTuple):
    decode: Decoder
    beyond_json: bool


def _build(annotation: object, local_types: LocalTypes, is_stored: bool = False) -> _Built | str:
    """Returns the reason if there is no decoder, so that a refusal is cached too."""
    # `A | B` equals `B | A`, but their order breaks ties, so the text is part of the key.
    key = (annotation, tuple(local_types.items()), is_stored, repr(annotation))
    try:
        hash(key)
    except TypeError:
        return _build_cached.__wrapped__(*key)
    return _build_cached(*key)


# The keys hold types and never functions. The bound is for classes that are defined per call.
@functools.lru_cache(maxsize=512)
def _build_cached(
    annotation: object, local_types: tuple[tuple[str, Any], ...], is_stored: bool, text: str
) -> _Built | str:
    builder = _Builder(dict(local_types), is_stored)
    try:
        convert = builder.build(annotation)
    except TypeError as error:
        return f"cannot decode {_name(annotation)} from JSON: {error}"

    return _Built(lambda value: convert(value, ""), builder.beyond_json)


class _Builder:
    """Builds the converter of one annotation."""

    def __init__(self, local_types: LocalTypes, is_stored: bool) -> None:
        self._local_types = local_types
        self._is_stored = is_stored
        self._named: list[tuple[Any, _Convert]] = []
        # Whether the annotation has a type that `json.dumps` refuses and `json_form` accepts.
        self.beyond_json = False

    def build(self, annotation: Any) -> _Convert:
        origin = get_origin(annotation) or annotation
        arguments = get_args(annotation)

        if annotation in (Any, object) or isinstance(annotation, typing.TypeVar):
            return _unchanged
        if annotation in (None, types.NoneType):
            return _one_of([None])
        if isinstance(annotation, typing.NewType):
            return self.build(annotation.__supertype__)
        if origin in _QUALIFIERS or getattr(origin, "_name", None) == "ReadOnly":
            return self.build(arguments[0] if arguments else Any)
        if origin in (typing.Union, types.UnionType):
            return self._union(arguments)
        if origin is typing.Literal:
            return self._choice(arguments)
        if is_alias(annotation):
            return self._recursive(annotation, lambda alias: self.build(alias_target(alias)))

        if not isinstance(origin, type) or issubclass(origin, Opaque):
            raise TypeError(f"{_name(annotation)} is not supported")
        return _keeping(origin, self._class(annotation, _ABSTRACT.get(origin, origin)))

    def _class(self, annotation: Any, cls: Any) -> _Convert:
        arguments = get_args(annotation)

        if issubclass(cls, Enum):
            return self._enum(cls)
        if adapter := messages_adapter(cls):
            self.beyond_json = True
            return _scalar(f"a {cls.__name__}", functools.partial(_parse_message, cls, adapter))
        if is_pydantic(cls):
            self.beyond_json = True
            return _model(annotation)

        if issubclass(cls, dict):
            if hasattr(cls, "__required_keys__"):
                return self._recursive(annotation, self._typed_dict)
            return self._mapping(cls, arguments)
        if issubclass(cls, tuple):
            if hasattr(cls, "_fields"):
                return self._recursive(annotation, self._named_tuple)
            if arguments and arguments[-1] is not ...:
                return _tuple([self.build(argument) for argument in arguments], len(arguments))
        if issubclass(cls, list | tuple | set | frozenset):
            return _collection(cls, self.build(arguments[0] if arguments else Any))

        for base, expected, parse in _SCALARS:
            if issubclass(cls, base):
                self.beyond_json |= not issubclass(cls, str | int | float)
                return _scalar(expected, functools.partial(parse, cls))

        if dataclasses.is_dataclass(cls):
            self.beyond_json = True
            return self._recursive(annotation, self._dataclass)
        if self._is_stored and cls is not abc.Callable:
            return _scalar(f"a {cls.__name__}", _only)
        raise TypeError(f"{_name(annotation)} is not supported")

    def _recursive(self, annotation: Any, build: Callable[[Any], _Convert]) -> _Convert:
        """Builds a named type once. Its fields may refer to it before it is finished."""
        for known, convert in self._named:
            if known == annotation:
                return convert

        self._named.append((annotation, lambda value, path: finished(value, path)))
        finished = build(annotation)
        return finished

    def _union(self, members: tuple[Any, ...]) -> _Convert:
        optional = types.NoneType in members
        others = [member for member in members if member is not types.NoneType]
        converters = [self.build(member) for member in others]

        def convert(value: Any, path: str) -> Any:
            if optional and value is None:
                return None

            matches = []
            failures = []
            for member in converters:
                try:
                    matches.append(member(value, path))
                except Mismatch as failure:
                    failures.append(failure)

            if any(match is value for match in matches):
                return value
            if len(matches) > 1:
                return max(matches, key=lambda match: _fit(match, value))
            if matches:
                return matches[0]
            if len(failures) == 1:
                raise failures[0]

            reasons = "; ".join(dict.fromkeys(map(str, failures)))
            expected = " | ".join(map(_name, others))
            raise Mismatch(f"{_subject(path)} does not match {expected}: {reasons}")

        return convert

    def _choice(self, options: abc.Collection[Any]) -> _Convert:
        self.beyond_json |= not all(map(_is_json, options))
        return _one_of(options)

    def _enum(self, cls: Any) -> _Convert:
        self.beyond_json |= not issubclass(cls, str | int | float | tuple)
        member = _one_of(list(cls))

        def convert(value: Any, path: str) -> Any:
            # The class itself knows combinations of flags, and may define `_missing_`.
            with suppress(ValueError, TypeError):
                return cls(value)
            return member(value, path)

        return convert

    def _mapping(self, cls: Any, arguments: tuple[Any, ...]) -> _Convert:
        key_type, item_type, *_ = (*arguments, Any, Any)
        convert_key = self.build(key_type)
        convert_item = self.build(item_type)

        def key_of(key: Any, path: str) -> Any:
            try:
                return convert_key(key, path)
            except Mismatch as failure:
                # JSON writes a number, a boolean or null as a string when it is a key.
                try:
                    other = json.loads(key) if isinstance(key, str) else json.dumps(key)
                    return convert_key(other, path)
                except (TypeError, ValueError):
                    raise Mismatch(f"the key of {failure}") from None

        def convert(value: Any, path: str) -> Any:
            items = {}
            for key, item in _object(value, path).items():
                place = f"{path}[{key!r}]"
                items[key_of(key, place)] = convert_item(item, place)

            if issubclass(cls, collections.defaultdict):
                return cls(None, items)
            return _construct(path, cls, items)

        return convert

    def _typed_dict(self, annotation: Any) -> _Convert:
        cls = get_origin(annotation) or annotation
        annotations = field_types(annotation, self._local_types)
        fields = {name: self.build(it) for name, it in annotations.items()}

        # `__required_keys__` overlooks a qualifier that is written in a string.
        origins = {name: get_origin(it) for name, it in annotations.items()}
        required = {name for name in cls.__required_keys__ if origins[name] != typing.NotRequired}
        required |= {name for name in origins if origins[name] == typing.Required}

        return lambda value, path: _object(value, path) | _fields(value, path, fields, required)

    def _named_tuple(self, annotation: Any) -> _Convert:
        cls = get_origin(annotation) or annotation
        annotations = field_types(annotation, self._local_types)
        converters = [self.build(annotations.get(name, Any)) for name in cls._fields]
        items = _tuple(converters, len(cls._fields) - len(cls._field_defaults))

        return lambda value, path: _construct(path, cls, *items(value, path))

    def _dataclass(self, annotation: Any) -> _Convert:
        cls = get_origin(annotation) or annotation
        annotations = field_types(annotation, self._local_types)
        fields = {name: self.build(it) for name, it in annotations.items()}

        declared = dataclasses.fields(cls)
        assigned_later = [field.name for field in declared if not field.init]
        required = {field.name for field in declared if field.init and not _has_default(field)}

        for name, parameter in inspect.signature(cls).parameters.items():
            variadic = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
            if name not in fields and parameter.default is parameter.empty and not variadic:
                raise TypeError(f"{cls.__name__} needs the argument `{name}`, which is not a field")

        def convert(value: Any, path: str) -> Any:
            found = _fields(value, path, fields, required)
            later = {name: found.pop(name) for name in assigned_later if name in found}

            instance = _construct(path, cls, **found)
            for name, item in later.items():
                # This works for a frozen class too.
                object.__setattr__(instance, name, item)
            return instance

        return convert


def _has_default(field: dataclasses.Field[Any]) -> bool:
    missing = dataclasses.MISSING
    return field.default is not missing or field.default_factory is not missing


def _unchanged(value: Any, path: str) -> Any:
    return value


def _keeping(cls: Any, convert: _Convert) -> _Convert:
    """Extends a converter of JSON to restored values."""
    generic = getattr(cls, "__pydantic_generic_metadata__", {}).get("origin")
    is_typed_dict = hasattr(cls, "__required_keys__")
    is_container = cls in _ABSTRACT or issubclass(cls, dict | list | tuple | set | frozenset)

    def keep(value: Any, path: str) -> Any:
        if type(value) in JSON_TYPES:
            return convert(value, path)

        # `isinstance` refuses a `TypedDict`.
        is_instance = isinstance(value, generic or (dict if is_typed_dict else cls))
        if is_instance and not (is_container and isinstance(value, abc.Collection)):
            return value

        content = _content(value, path)
        converted = convert(content, path)
        return value if is_instance and converted in (value, content) else converted

    return keep


def _content(value: Any, path: str) -> Any:
    """The JSON form of a restored value's outermost level."""
    if isinstance(value, dict):
        return dict(value)
    if isinstance(value, list | tuple | set | frozenset | collections.deque):
        return list(value)
    if dataclasses.is_dataclass(value) and not is_pydantic(type(value)):
        names = [field.name for field in dataclasses.fields(value) if hasattr(value, field.name)]
        return {name: getattr(value, name) for name in names}

    return json.loads(json.dumps(_plain(value, path)))


def _one_of(options: abc.Collection[Any]) -> _Convert:
    forms = [(json_form(option), option) for option in options]
    expected = " or ".join(_show(json.loads(json.dumps(form))) for form, _ in forms)

    def convert(value: Any, path: str) -> Any:
        for form, option in forms:
            if option is value or (
                form == value and isinstance(form, bool) == isinstance(value, bool)
            ):
                return option
        raise _must_be(path, expected, value)

    return convert


def _collection(cls: type, convert_item: _Convert) -> _Convert:
    def convert(value: Any, path: str) -> Any:
        if not isinstance(value, list):
            raise _must_be(path, "an array", value)

        items = [convert_item(item, f"{path}[{n}]") for n, item in enumerate(value)]
        return _construct(path, cls, items)

    return convert


def _tuple(converters: list[_Convert], least: int) -> _Convert:
    most = len(converters)
    length = str(most) if least == most else f"{least} to {most}"

    def convert(value: Any, path: str) -> Any:
        if not isinstance(value, list) or not least <= len(value) <= most:
            raise _must_be(path, f"an array of length {length}", value)
        return tuple(converters[n](item, f"{path}[{n}]") for n, item in enumerate(value))

    return convert


def _object(value: Any, path: str) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise _must_be(path, "an object", value)
    return value


def _fields(
    value: Any, path: str, fields: dict[str, _Convert], required: set[str]
) -> dict[str, Any]:
    given = _object(value, path)
    found = {}

    for name, convert in fields.items():
        place = _member(path, name)
        if name in given:
            found[name] = convert(given[name], place)
        elif name in required:
            raise Mismatch(f"`{place}` is missing")

    return found


def _construct(path: str, cls: Any, /, *args: Any, **kwargs: Any) -> Any:
    """A class may validate its arguments, as in `__post_init__`."""
    try:
        return cls(*args, **kwargs)
    except Exception as error:
        raise _not_valid(path, cls, error) from error


def _fit(match: Any, value: Any) -> tuple[bool, bool, int]:
    """Ranks the members of a union that accept `value`.

    The best is encoded as `value` again. Next, a type of the `json` module wins, so that a string
    stays a string in `UUID | str`. Last, the member that ignores the fewest fields wins.
    """
    try:
        form = json.loads(json.dumps(json_form(match)))
    except (TypeError, ValueError):
        return False, False, 0

    exact = json.dumps(form, sort_keys=True) == json.dumps(value, sort_keys=True)
    both_objects = isinstance(form, dict) and isinstance(value, dict)
    return exact, _is_json(match), len(form.keys() & value.keys()) if both_objects else 0


def _is_json(value: object) -> bool:
    try:
        json.dumps(value)
    except TypeError:
        return False
    return True


def _scalar(expected: str, parse: Callable[[Any], Any]) -> _Convert:
    def convert(value: Any, path: str) -> Any:
        try:
            return parse(value)
        except (TypeError, ValueError, ArithmeticError):
            raise _must_be(path, expected, value) from None

    return convert


def _only(value: Any, *accepted: type) -> Any:
    """Compares exact types, because a boolean is not a number."""
    if type(value) not in accepted:
        raise TypeError
    return value


def _parse_integer(cls: Any, value: Any) -> Any:
    if _only(value, int, float) != int(value):
        raise ValueError
    return cls(value)


def parse_duration(cls: Any, value: Any) -> Any:
    if not isinstance(value, str):
        return cls(seconds=_only(value, int, float))

    match = _DURATION.fullmatch(value)
    if match is None:
        raise ValueError

    sign, days, hours, minutes, seconds = match.groups("0")
    whole = cls(days=int(days), hours=int(hours), minutes=int(minutes))
    duration = whole + cls(microseconds=round(Decimal(seconds) * 1_000_000))
    return -duration if sign else duration


def _parse_message(cls: Any, adapter: Any, value: Any) -> Any:
    return _only(adapter.validate_json(json.dumps([value]))[0], cls)


def _parse_iso(cls: Any, value: Any) -> Any:
    return cls.fromisoformat(value)


# A subclass comes before its base: `bool` before `int`, and `datetime` before `date`.
_SCALARS: list[tuple[type, str, Callable[[Any, Any], Any]]] = [
    (bool, "true or false", lambda cls, value: _only(value, bool)),
    (int, "an integer", _parse_integer),
    (float, "a number", lambda cls, value: cls(_only(value, int, float))),
    (str, "a string", lambda cls, value: cls(_only(value, str))),
    (datetime, "an ISO 8601 date and time", _parse_iso),
    (date, "an ISO 8601 date", _parse_iso),
    (time, "an ISO 8601 time", _parse_iso),
    (timedelta, "an ISO 8601 duration or a number of seconds", parse_duration),
    (UUID, "a UUID", lambda cls, value: cls(_only(value, str))),
    (Decimal, "a decimal number", lambda cls, value: cls(str(_only(value, str, int, float)))),
]


def _model(annotation: Any) -> _Convert:
    pydantic = importlib.import_module("pydantic")
    if annotation is pydantic.BaseModel:
        raise TypeError("BaseModel has no fields; name a subclass")

    adapter = pydantic.TypeAdapter(annotation)
    options = _by_name(adapter)

    def convert(value: Any, path: str) -> Any:
        if not _is_plain(value):
            with suppress(Exception):
                return adapter.validate_python(value, **options)
            value = _plain(value, path)

        try:
            # A strict model accepts a string for a date only in JSON mode.
            return adapter.validate_json(json.dumps(value), **options)
        except pydantic.ValidationError as error:
            raise _model_mismatch(path, error.errors()[0]) from error
        except Exception as error:
            # pydantic passes on what a validator raises, such as a `KeyError` for a missing field.
            raise _not_valid(path, annotation, error) from error

    return convert


def validate_python(cls: Any, value: Any) -> Any:
    adapter = importlib.import_module("pydantic").TypeAdapter(cls)
    return adapter.validate_python(value, **_by_name(adapter))


def _by_name(adapter: Any) -> dict[str, bool]:
    """A model whose aliases do not validate is encoded by field name. This needs pydantic 2.11."""
    is_supported = "by_name" in inspect.signature(adapter.validate_json).parameters
    return {"by_alias": True, "by_name": True} if is_supported else {}


def _is_plain(value: Any) -> bool:
    if type(value) is dict:
        return all(type(key) is str and _is_plain(item) for key, item in value.items())
    return all(map(_is_plain, value)) if type(value) is list else type(value) in JSON_TYPES


def _plain(value: Any, path: str) -> Any:
    try:
        return json_form(value)
    except (TypeError, ValueError) as error:
        raise Mismatch(f"{_subject(path)} is invalid: {error}") from None


def _model_mismatch(path: str, error: dict[str, Any]) -> Mismatch:
    for part in error["loc"]:
        path = f"{path}[{part}]" if isinstance(part, int) else _member(path, part)

    if error["type"] == "missing":
        return Mismatch(f"{_subject(path)} is missing")
    if expected := re.match("Input should be (a valid [^,]*|.*)", error["msg"]):
        return _must_be(path, expected[1], error["input"])
    return Mismatch(f"{_subject(path)} is invalid: {error['msg']}")


def _must_be(path: str, expected: str, value: object) -> Mismatch:
    return Mismatch(f"{_subject(path)} must be {expected}, not {_show(value)}")


def _not_valid(path: str, annotation: object, error: Exception) -> Mismatch:
    reason = str(error) if isinstance(error, ValueError) else repr(error)
    return Mismatch(f"{_subject(path)} is not a valid {_name(annotation)}: {reason}")


def _show(value: object) -> str:
    return json.dumps(value) if value is None or isinstance(value, bool) else reprlib.repr(value)


def _subject(path: str) -> str:
    return f"`{path}`" if path else "the value"


def _member(path: str, name: str) -> str:
    return f"{path}.{name}" if path else name


def _name(annotation: object) -> str:
    if get_origin(annotation) is typing.Annotated:
        return _name(get_args(annotation)[0])
    return annotation.__name__ if isinstance(annotation, type) else repr(annotation)
