"""Reads the annotations of functions and classes, and evaluates those that are strings."""

import dataclasses
import functools
import inspect
import sys
import types
import typing
from collections import abc
from contextlib import suppress
from typing import Any, Self, TypeVar, get_args, get_origin

# Types that were defined inside a function, where a module's globals do not have them.
LocalTypes = dict[str, Any]


def is_pydantic(cls: object) -> bool:
    """Recognizes a pydantic v2 model or dataclass without importing pydantic."""
    return isinstance(cls, type) and hasattr(cls, "__pydantic_serializer__")


def is_secret(cls: type) -> bool:
    """Recognizes pydantic's `SecretStr` and its relatives."""
    is_of_pydantic = any(base.__module__ == "pydantic.types" for base in cls.__mro__)
    return is_of_pydantic and hasattr(cls, "get_secret_value")


def messages_adapter(cls: object) -> Any:
    """Returns Pydantic AI's adapter for lists of messages, if `cls` is one of its messages.

    They are plain dataclasses, but only that adapter knows their stored form.
    """
    module = sys.modules.get("pydantic_ai.messages")
    is_message = any(
        cls is getattr(module, name, None) for name in ("ModelRequest", "ModelResponse")
    )
    return getattr(module, "ModelMessagesTypeAdapter", None) if is_message else None


def return_type(function: Any) -> tuple[Any, LocalTypes]:
    """Returns what awaiting or calling `function` gives, or `Any` if it does not say.

    Evaluating an annotation can raise any exception.
    """
    return _declared_type(function, "return")


def parameter_type(function: Any, name: str) -> Any:
    """Like `return_type`, for a parameter."""
    return _declared_type(function, name)[0]


def _declared_type(function: Any, name: str) -> tuple[Any, LocalTypes]:
    owner = None
    while not isinstance(get_origin(function) or function, type):
        if isinstance(function, functools.partial):
            function = function.func
        elif inspect.ismethod(function):
            bound = function.__self__
            owner = bound if isinstance(bound, type) else type(bound)
            function = function.__func__
        elif (wrapped := inspect.unwrap(function)) is not function:
            function = wrapped
        elif inspect.isfunction(function):
            return _annotated_type(function, name, owner)
        elif inspect.isfunction(call := inspect.getattr_static(type(function), "__call__", None)):
            function = types.MethodType(call, function)
        else:
            return Any, {}

    return (function if name == "return" else Any), {}


def _annotated_type(function: Any, name: str, owner: type | None) -> tuple[Any, LocalTypes]:
    annotations = _own_annotations(function)
    if name not in annotations:
        return Any, {}

    local_types = closure_types(function)
    if owner is not None:
        local_types.setdefault(owner.__name__, owner)

    annotation = _evaluate(annotations[name], function.__globals__, local_types)
    if get_origin(annotation) in (abc.Awaitable, abc.Coroutine):
        annotation = get_args(annotation)[-1]
    return _substitute(annotation, {Self: owner or Any}), local_types


def closure_types(function: Any) -> LocalTypes:
    if not inspect.isfunction(function):
        return {}

    found = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        # A variable that has no value yet raises ValueError.
        with suppress(ValueError):
            value = cell.cell_contents
            if isinstance(value, type | typing.NewType) or get_origin(value) is not None:
                found[name] = value
    return found


def field_types(annotation: Any, local_types: LocalTypes) -> dict[str, Any]:
    """Returns the types of a class's fields, with the arguments of a generic class filled in."""
    cls = get_origin(annotation) or annotation
    arguments = dict(_type_arguments(annotation))
    found = {}

    for base in reversed(cls.__mro__):
        module = getattr(sys.modules.get(base.__module__), "__dict__", {})
        nested = {name: it for name, it in vars(base).items() if isinstance(it, type)}
        parameters = {it.__name__: it for it in getattr(base, "__type_params__", ())}
        # A field's default may be a class, and must not hide a global of the same name.
        nested = {name: it for name, it in nested.items() if it.__name__ == name}
        scope = {**local_types, base.__name__: base, **nested, **parameters}

        for name, written in _own_annotations(base).items():
            if dataclasses.is_dataclass(cls) and not _is_field(cls, name):
                continue
            try:
                evaluated = _evaluate(written, module, scope)
            except Exception as error:
                place = f"{cls.__name__}.{name}"
                raise TypeError(f"cannot resolve the annotation of {place}: {error}") from error
            found[name] = _substitute(evaluated, arguments.get(base, {}))

    return found


def _is_field(cls: Any, name: str) -> bool:
    return any(field.name == name for field in dataclasses.fields(cls))


def alias_target(annotation: Any) -> Any:
    """Returns the type that a `type` statement names."""
    alias = get_origin(annotation) or annotation
    arguments = dict(zip(alias.__type_params__, get_args(annotation), strict=False))
    return _substitute(alias.__value__, arguments)


def is_alias(annotation: object) -> bool:
    # Python 3.11 has this class only in typing_extensions.
    return type(get_origin(annotation) or annotation).__name__ == "TypeAliasType"


def mentions_set(annotation: Any, depth: int = 8) -> bool:
    """`depth` ends the search in a recursive alias."""
    if (get_origin(annotation) or annotation) in (set, frozenset, abc.Set, abc.MutableSet):
        return True

    parts = (alias_target(annotation),) if is_alias(annotation) else get_args(annotation)
    return depth > 0 and any(mentions_set(part, depth - 1) for part in parts)


def _type_arguments(annotation: Any) -> abc.Iterator[tuple[type, dict[Any, Any]]]:
    """Yields a class and each of its bases, with the values of its type variables."""
    cls = get_origin(annotation) or annotation
    arguments = dict(zip(getattr(cls, "__parameters__", ()), get_args(annotation), strict=False))
    yield cls, arguments

    for base in vars(cls).get("__orig_bases__", cls.__bases__):
        origin = get_origin(base) or base
        if isinstance(origin, type) and origin not in (typing.Generic, typing.Protocol):
            yield from _type_arguments(_substitute(base, arguments))


def _substitute(annotation: Any, arguments: dict[Any, Any]) -> Any:
    if isinstance(annotation, TypeVar) or annotation is Self:
        return arguments.get(annotation, Any)

    parameters = getattr(annotation, "__parameters__", ())
    if parameters and get_origin(annotation) is not None:
        return annotation[tuple(arguments.get(parameter, Any) for parameter in parameters)]
    return annotation


def _evaluate(annotation: Any, module: dict[str, Any], local_types: LocalTypes) -> Any:
    """Evaluates one annotation alone, since its neighbours may name what is not imported."""
    if isinstance(annotation, type):
        return annotation

    holder = types.SimpleNamespace(__annotations__={"it": annotation})
    return typing.get_type_hints(holder, module, local_types, include_extras=True)["it"]


def _own_annotations(owner: Any) -> dict[str, Any]:
    if sys.version_info >= (3, 14):
        import annotationlib

        return annotationlib.get_annotations(owner, format=annotationlib.Format.FORWARDREF)
    else:
        return inspect.get_annotations(owner)
