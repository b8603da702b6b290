"""The JSON form of typed values. `_typed` converts it back."""

import dataclasses
import functools
import json
import math
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from ._annotations import field_types, is_pydantic, is_secret, mentions_set, messages_adapter

# What pydantic writes in place of a secret.
SECRET_MASK = "**********"


class Opaque:
    """Marks a dataclass that has no JSON form."""


def json_form(value: object) -> Any:
    """Returns what `json.dumps` accepts, or raises an error with the path of what is wrong."""
    return _form(value, "$", set(), sets=False)


def _form(value: object, path: str, ancestors: set[int], *, sets: bool) -> Any:
    """`sets` is true inside a field whose annotation will turn a list into a set again."""
    # The types of the `json` module come first, so that their subclasses keep their form.
    if isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"{json.dumps(value)} at {path} is not JSON serializable")
    if value is None or isinstance(value, str | int | float):
        return value

    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, timedelta):
        return iso_duration(value)
    if isinstance(value, UUID | Decimal):
        return str(value)

    if id(value) in ancestors:
        raise ValueError(f"the circular reference at {path} is not JSON serializable")
    ancestors.add(id(value))
    form = _compound_form(value, path, ancestors, sets=sets)
    ancestors.remove(id(value))
    return form


def _compound_form(value: Any, path: str, ancestors: set[int], *, sets: bool) -> Any:
    cls: Any = type(value)

    if isinstance(value, dict):
        form = {}
        for key, item in value.items():
            if (text := _key_text(key, path)) in form:
                raise ValueError(f"the repeated key {text!r} of {path} is not JSON serializable")
            form[text] = _form(item, f"{path}[{key!r}]", ancestors, sets=sets)
        return form

    if isinstance(value, list | tuple):
        return [_form(item, f"{path}[{n}]", ancestors, sets=sets) for n, item in enumerate(value)]

    if sets and isinstance(value, set | frozenset):
        # Sorted, because a set's order differs between processes.
        return sorted(_form(list(value), path, ancestors, sets=True), key=json.dumps)

    if isinstance(value, Enum):
        return _form(value.value, path, ancestors, sets=False)

    if adapter := messages_adapter(cls):
        return json.loads(adapter.dump_json([value]))[0]

    if is_pydantic(cls):
        dump = dump_model(value, path)
        _check_dump(_content_of(value, path), dump, path)
        return _form(dump, path, ancestors, sets=False)

    if dataclasses.is_dataclass(type(value)) and not isinstance(value, Opaque):
        set_fields = _set_fields(cls)
        # A field with `init=False` may have no value yet.
        names = [field.name for field in dataclasses.fields(cls) if hasattr(value, field.name)]
        return {
            name: _form(getattr(value, name), f"{path}.{name}", ancestors, sets=name in set_fields)
            for name in names
        }

    raise TypeError(f"the {cls.__name__} at {path} is not JSON serializable")


def _key_text(key: object, path: str) -> str:
    place = f"a key of {path}"
    form = _form(key, place, set(), sets=False)
    if isinstance(form, dict | list):
        raise TypeError(f"the {type(key).__name__} at {place} is not JSON serializable")
    return str.__str__(form) if isinstance(form, str) else json.dumps(form)


def _content_of(model: Any, path: str) -> Any:
    try:
        return dump_model(model, path, mode="python")
    except TypeError:
        # pydantic cannot dump a set of models in this mode.
        return None


def _check_dump(content: Any, dump: Any, path: str) -> None:
    """Refuses what pydantic has replaced by asterisks or null, unless a serializer has kept it."""
    if dump == SECRET_MASK and is_secret(type(content)):
        raise TypeError(
            f"the {type(content).__name__} at {path} is not JSON serializable;"
            " exclude the field, or send its `get_secret_value()`"
        )
    if dump is None and isinstance(content, float):
        _form(content, path, set(), sets=False)

    if isinstance(content, dict) and isinstance(dump, dict):
        for item, (key, dumped) in zip(content.values(), dump.items(), strict=False):
            _check_dump(item, dumped, f"{path}.{key}")
    elif isinstance(content, list | tuple | set | frozenset) and isinstance(dump, list):
        for index, (item, dumped) in enumerate(zip(content, dump, strict=False)):
            _check_dump(item, dumped, f"{path}[{index}]")


def iso_duration(duration: timedelta) -> str:
    """ISO 8601, which is exact and which pydantic reads too."""
    sign = "-" if duration < timedelta(0) else ""
    duration = abs(duration)

    days = f"{duration.days}D" if duration.days else ""
    fraction = f".{duration.microseconds:06}".rstrip("0").rstrip(".")
    return f"{sign}P{days}T{duration.seconds}{fraction}S"


@functools.lru_cache(maxsize=512)
def _set_fields(cls: type) -> frozenset[str]:
    try:
        annotations = field_types(cls, {})
    except TypeError:
        return frozenset()
    return frozenset(name for name, annotation in annotations.items() if mentions_set(annotation))


def dump_model(model: Any, path: str, mode: str = "json") -> Any:
    cls: Any = type(model)
    options = {"mode": mode, "round_trip": True, "by_alias": reads_its_aliases(cls)}

    try:
        if hasattr(cls, "model_dump") and not dataclasses.is_dataclass(cls):
            return model.model_dump(**options)
        return model.__pydantic_serializer__.to_python(model, **options)
    except (TypeError, ValueError) as error:
        raise TypeError(f"the {cls.__name__} at {path} is not JSON serializable: {error}") from None


@functools.lru_cache(maxsize=512)
def reads_its_aliases(cls: Any) -> bool:
    """False if the model, or one inside it, would write an alias that it does not validate."""
    # A plain dataclass may have a serializer of its own, but no schema.
    pending: list[Any] = [dict(getattr(cls, "__pydantic_core_schema__", {}))]
    seen = set()

    while pending:
        schema = pending.pop()
        if isinstance(schema, dict):
            alias = schema.get("serialization_alias")
            if isinstance(alias, str) and alias != schema.get("validation_alias"):
                return False

        for part in schema.values() if isinstance(schema, dict) else schema:
            if isinstance(part, dict | list | tuple) and id(part) not in seen:
                seen.add(id(part))
                pending.append(part)

    return True
