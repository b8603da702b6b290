"""Finds classes by their recorded names, and makes instances of them.

A journal is data. So nothing here imports a module, and a name selects only among the classes of
the expected kind that the program has already loaded.
"""

import dataclasses
import functools
import sys
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import date, time, timedelta
from types import SimpleNamespace
from typing import Any

from .._annotations import is_pydantic
from .._typed import validate_python

# Classes by their recorded names.
Known = dict[str, type]

_MAIN = "__main__"
_CONTAINERS = (OrderedDict, defaultdict, dict, list, deque, set, frozenset, tuple)


class Unfit(Exception):
    """The class has changed, so that it cannot take the recorded content."""


def name_of(cls: type) -> str:
    # A process of `multiprocessing` has the main module under another name.
    module = _MAIN if cls.__module__ == "__mp_main__" else cls.__module__
    return f"{module}:{cls.__qualname__}"


def find(name: str, is_kind: Callable[[type], bool]) -> type | None:
    generic, bracket, _ = name.partition("[")
    if bracket:
        # pydantic creates `Page[Item]` on first use, and its instances equal those of `Page`.
        origin = find(generic, is_kind)
        variants: list[type] = type.__subclasses__(origin) if origin else []
        return next((cls for cls in variants if name_of(cls) == name), origin)

    module, _, path = name.partition(":")
    found: Any = sys.modules.get(module)
    for part in path.split("."):
        # `getattr` could make a lazy module import something.
        found = getattr(found, "__dict__", {}).get(part)
    if isinstance(found, type) and is_kind(found):
        return found

    namesakes = [cls for cls in _loaded() if cls.__qualname__ == path and is_kind(cls)]
    if exact := [cls for cls in namesakes if name_of(cls) == name]:
        # A function may have defined the class several times.
        return exact[-1]

    # One process may run a file that another imports.
    moved = {
        name_of(cls): cls
        for cls in namesakes
        if _MAIN in (module, cls.__module__) and _is_application(cls.__module__)
    }
    return moved.popitem()[1] if len(moved) == 1 else None


def _loaded() -> Iterator[type]:
    pending: list[type] = [object]
    seen = set()
    for cls in pending:
        yield cls
        subclasses: list[type] = type.__subclasses__(cls)
        for subclass in subclasses:
            if id(subclass) not in seen:
                seen.add(id(subclass))
                pending.append(subclass)


def _is_application(module: str) -> bool:
    file = getattr(sys.modules.get(module), "__dict__", {}).get("__file__") or ""
    return "-packages" not in file and module.partition(".")[0] not in sys.stdlib_module_names


def is_record(cls: type) -> bool:
    """Whether the class declares that its instances consist of their attributes."""
    has_fields = dataclasses.is_dataclass(cls) or hasattr(cls, "__attrs_attrs__")
    return has_fields or cls is SimpleNamespace


def is_model(cls: type) -> bool:
    return is_pydantic(cls) and hasattr(cls, "model_construct")


def is_url(cls: type) -> bool:
    return any(
        base.__module__.startswith("pydantic") and base.__name__.endswith("Url")
        for base in cls.__mro__
    )


def container_base(cls: type) -> type | None:
    return next((base for base in _CONTAINERS if issubclass(cls, base)), None)


def field_names(value: Any) -> list[str]:
    cls = type(value)
    if dataclasses.is_dataclass(cls):
        return [field.name for field in dataclasses.fields(cls)]
    if hasattr(cls, "__attrs_attrs__"):
        return [field.name for field in cls.__attrs_attrs__]
    return list(vars(value))


def attributes(value: object) -> dict[str, Any]:
    """An instance's dictionary and slots, without what Python only caches there."""
    state: Any = object.__getstate__(value)
    own, slots = state if isinstance(state, tuple) else (state, None)
    return {
        name: item
        for name, item in {**(own or {}), **(slots or {})}.items()
        if name != "__orig_class__"
        and not isinstance(getattr(type(value), name, None), functools.cached_property)
    }


def set_attributes(instance: Any, values: dict[str, Any]) -> Any:
    for name, value in values.items():
        # This works for a frozen class too. A class with slots may have lost the field.
        with suppress(AttributeError):
            object.__setattr__(instance, name, value)
    return instance


def new_record(cls: Any, values: dict[str, Any]) -> Any:
    """Skips `__init__`, because a `__post_init__` would convert the values a second time."""
    if cls is SimpleNamespace:
        return SimpleNamespace(**values)

    instance = set_attributes(object.__new__(cls), values)
    for name, is_required, default in _declared_fields(cls):
        if name in values:
            continue
        if default:
            object.__setattr__(instance, name, default())
        elif is_required:
            raise Unfit(f"`{name}` is missing")
    return instance


def _declared_fields(cls: Any) -> Iterator[tuple[str, bool, Callable[[], Any] | None]]:
    """Yields each field's name, whether `__init__` takes it, and the maker of its default."""
    if not dataclasses.is_dataclass(cls):
        yield from ((field.name, field.init, None) for field in cls.__attrs_attrs__)
        return

    for field in dataclasses.fields(cls):
        default: Any = field.default
        if field.default_factory is not dataclasses.MISSING:
            yield field.name, field.init, field.default_factory
        elif type(default).__module__ == "pydantic.fields":
            make = functools.partial(default.get_default, call_default_factory=True)
            yield field.name, field.init, None if default.is_required() else make
        elif default is not dataclasses.MISSING:
            yield field.name, field.init, functools.partial(_itself, default)
        else:
            yield field.name, field.init, None


def _itself(value: Any) -> Any:
    return value


def new_model(cls: Any, values: dict[str, Any], unset: list[str]) -> Any:
    """Skips the validators, which may change a value again, or depend on the time."""
    fields = {}
    fields_set = set(values) - set(unset)
    for name, field in cls.model_fields.items():
        if name in values:
            fields[name] = values[name]
        elif field.is_required():
            raise Unfit(f"`{name}` is missing")
        else:
            # A factory that takes the other fields needs pydantic 2.10.
            takes_data = getattr(field, "default_factory_takes_validated_data", False)
            options = {"validated_data": fields} if takes_data else {}
            fields[name] = field.get_default(call_default_factory=True, **options)

    declared = cls.__private_attributes__
    private = {name: values[name] for name in declared if name in values}
    extra = None
    if cls.model_config.get("extra") == "allow":
        extra = {name: it for name, it in values.items() if not (name in fields or name in private)}

    instance = object.__new__(cls)
    state = {
        "__dict__": fields,
        "__pydantic_fields_set__": fields_set & {*fields, *(extra or ())},
        "__pydantic_extra__": extra,
        "__pydantic_private__": private if declared else None,
    }
    return set_attributes(instance, state)


def new_subclass(cls: Any, content: Any) -> Any:
    """Makes an instance of a built-in type's subclass, without the subclass's constructor.

    Raises `TypeError` for a native subclass, which has more content than its base.
    """
    base: Any = type(content)
    if isinstance(content, date | time | timedelta):
        return base.__new__(cls, *content.__reduce_ex__(4)[1])
    if base is tuple and hasattr(cls, "_fields"):
        return tuple.__new__(cls, _padded(cls, content))
    if not isinstance(content, dict | list | deque | set):
        return base.__new__(cls, content)

    instance = base.__new__(cls)
    if isinstance(content, defaultdict):
        base.__init__(instance, content.default_factory)
    if isinstance(content, dict):
        for key, item in content.items():
            base.__setitem__(instance, key, item)
    elif isinstance(content, deque):
        base.__init__(instance, content, content.maxlen)
    else:
        base.__init__(instance, content)
    return instance


def _padded(cls: Any, items: tuple[Any, ...]) -> tuple[Any, ...]:
    """Adds the defaults of the fields that a named tuple has gained."""
    added = cls._fields[len(items) :]
    defaults = getattr(cls, "_field_defaults", {})
    if len(items) > len(cls._fields) or not all(name in defaults for name in added):
        raise Unfit(f"{len(items)} fields were recorded")
    return (*items, *(defaults[name] for name in added))


def validated(cls: Any, values: dict[str, Any]) -> Any:
    """Has pydantic make an instance from its attributes, some of which are still JSON."""
    is_root = getattr(cls, "__pydantic_root_model__", False)
    return validate_python(cls, values["root"] if is_root else values)
