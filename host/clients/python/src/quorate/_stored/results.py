"""Converts a step's result to the `value` and `types` of its entry, and back."""

import json
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from .. import _typed
from .._annotations import closure_types
from .._errors import PermanentError
from . import classes
from .conversions import Loss
from .packing import Packed, Unstorable, new_encoder, pack
from .unpacking import Unpacker

log = logging.getLogger("quorate")

# The API's limit on an entry's `types`.
_TYPES_BYTES_MAX = 64 << 10
# The `types` of an entry whose value is an object of the real `value` and its `types`.
_WRAPPED = "wrapped"

_encoder = new_encoder(ensure_ascii=True)


class ResultCodec:
    __slots__ = ("_convert", "_function", "_is_declared", "_name", "_packed")

    def __init__(self, name: str, function: Callable[..., object], returns: object) -> None:
        """Raises `TypeError` if no value could have the type `returns`."""
        self._name = name
        self._function = function
        self._is_declared = returns is not None
        self._packed: Packed | None = None

        self._convert: _typed.Decoder | None
        if self._is_declared:
            self._convert = _typed.decoder(returns, is_stored=True)
        else:
            self._convert = _typed.result_decoder(function)

    def encode(self, value: object) -> tuple[bytes, str | None]:
        """Raises `Unstorable` if the value could not be restored."""
        packed = self._packed = pack(value, _encoder)
        if packed.losses and not self._convert:
            raise Unstorable(f"{packed.losses[0]}; or convert it with `returns=`")

        if packed.shape is None and not self._annotation_drops_field(packed.form):
            return packed.data, None

        types = _encoder.encode(packed.shape)
        if len(types) <= _TYPES_BYTES_MAX:
            return packed.data, types
        return b'{"value":%b,"types":%b}' % (packed.data, types.encode()), _WRAPPED

    def decode(self, data: bytes, types: str | None) -> Any:
        packed, self._packed = self._packed, None
        form = packed.form if packed and packed.data == data else self._parse(data)
        if types is None and not self._convert:
            return form

        shape = None
        if types == _WRAPPED:
            form, shape = form["value"], form["types"]
        elif types is not None:
            # Another library may use a notation of its own.
            with suppress(ValueError):
                shape = json.loads(types)

        unpacker = Unpacker(packed.classes if packed else self._local_classes())
        value = unpacker.unpack(form, shape)
        if unpacker.missing:
            return self._rebuilt(value, unpacker.missing[0])

        if not self._convert:
            return value

        converted = self._converted(self._convert, value)
        if not self._is_declared:
            loses = types is not None and Loss(self._convert, value, converted).exists
            return value if loses else converted

        if packed and (place := Loss(self._convert, value, converted).dropped):
            log.warning("`returns` of the step %r leaves out %s of its result", self._name, place)
        return converted

    def _parse(self, data: bytes) -> Any:
        # A worker that uses the HTTP protocol may have recorded any bytes.
        try:
            return json.loads(data)
        except ValueError as error:
            reason = f"the recorded result of the step {self._name!r} is not JSON"
            raise PermanentError(reason) from error

    def _local_classes(self) -> classes.Known:
        """A handler that defines a class has a new one in each attempt."""
        found = [self._function, *closure_types(self._function).values()]
        return {classes.name_of(cls): cls for cls in found if isinstance(cls, type)}

    def _converted(self, convert: _typed.Decoder, value: Any) -> Any:
        try:
            return convert(value)
        except _typed.Mismatch as error:
            if self._is_declared:
                reason = f"the result of the step {self._name!r} does not fit `returns`: {error}"
                raise PermanentError(reason) from None

            # A function may return something else than its annotation says, and rely on that.
            log.warning(
                "the result of the step %r does not fit its annotation: %s", self._name, error
            )
            return value

    def _rebuilt(self, content: Any, reason: str) -> Any:
        """The declared type stands in for a class that has been renamed or changed."""
        if self._convert:
            try:
                return self._convert(content)
            except _typed.Mismatch as error:
                reason = f"{reason}, and {error}"
        else:
            reason = f"{reason}, or name its type with `returns=`"
        raise PermanentError(f"cannot restore the result of the step {self._name!r}: {reason}")

    def _annotation_drops_field(self, form: Any) -> bool:
        """Such an entry needs `types`, because the annotation converts any entry without them."""
        if self._is_declared or not self._convert:
            return False
        try:
            return Loss(self._convert, form, self._convert(form)).exists
        except _typed.Mismatch:
            return False
