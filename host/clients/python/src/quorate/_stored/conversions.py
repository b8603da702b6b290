"""Finds out what a value has lost by its conversion to a declared type."""

import dataclasses
from contextlib import suppress
from typing import Any

from .._annotations import is_pydantic
from .._typed import JSON_TYPES, Decoder, Mismatch
from . import classes


class Loss:
    def __init__(self, convert: Decoder, value: Any, converted: Any) -> None:
        # The place of a field that the declared type does not know.
        self.dropped: str | None = None
        # Whether a part that was more than JSON has become something else.
        self._has_changed_type = False
        self._absent: list[str] = []
        if converted is value or converted == value:
            return

        kept = self._kept(value, converted, "$")
        # An alias or a validator may have read the fields under other names.
        with suppress(Mismatch):
            if self._absent and convert(kept) == converted:
                self.dropped = self._absent[0]

    @property
    def exists(self) -> bool:
        return self._has_changed_type or self.dropped is not None

    def _kept(self, value: Any, converted: Any, path: str) -> Any:
        """Returns `value` without the fields that `converted` lacks."""
        if converted is value:
            return value
        if type(value) not in JSON_TYPES and converted != value:
            self._has_changed_type = True

        if type(value) is list and isinstance(converted, list | tuple):
            pairs = enumerate(zip(value, converted, strict=False))
            return [self._kept(item, other, f"{path}[{n}]") for n, (item, other) in pairs]

        if type(value) is dict and isinstance(converted, dict):
            if any(type(key) is not str and key not in converted for key in value):
                self._has_changed_type = True
            items = zip(value.items(), converted.values(), strict=False)
            return {
                key: self._kept(item, converted.get(key, other), f"{path}[{key!r}]")
                for (key, item), other in items
            }

        if _has_fields(converted) and type(value) is dict:
            return self._kept_fields(value, converted, path)
        if _has_fields(converted) and _has_fields(value):
            fields = classes.attributes(value).items()
            own = {name: item for name, item in fields if not name.startswith("__")}
            return self._kept_fields(own, converted, path)
        return value

    def _kept_fields(self, fields: dict[Any, Any], converted: Any, path: str) -> dict[str, Any]:
        kept = {}
        for name, item in fields.items():
            if isinstance(name, str) and hasattr(converted, name):
                kept[name] = self._kept(item, getattr(converted, name), f"{path}.{name}")
            else:
                self._absent.append(f"{path}.{name}")
        return kept


def _has_fields(value: object) -> bool:
    return dataclasses.is_dataclass(type(value)) or is_pydantic(type(value))
