"""Removes Emscripten's exception handling from a function, because Wasmtime does not implement it.

A throw becomes a trap. A `try` becomes a block, which branches to its end where a handler began. The
handler stays behind as unreachable code, so no label changes its depth.
"""

import re

from .binary import Reader, Unsupported

_NUMBER = rb"[\x80-\xff]*+[\x00-\x7f]"
_TWO_NUMBERS = _NUMBER * 2

# The instructions that stay, by their immediates. The expression skips a run of them at C's speed.
_KEPT = [
    rb"[\x02-\x04\x0c\x0d\x10\x12\x20-\x26\x3f-\x42\xd0\xd2]" + _NUMBER,
    rb"[\x00\x01\x05\x0b\x0f\x1a\x1b\x45-\xc4\xd1]",
    rb"[\x11\x13\x28-\x3e]" + _TWO_NUMBERS,
    rb"\x43.{4}",
    rb"\x44.{8}",
    rb"\x1c\x01.",
    # Saturating conversions, and bulk operations.
    rb"\xfc[\x00-\x07]",
    rb"\xfc[\x09\x0b\x0d\x0f-\x11]" + _NUMBER,
    rb"\xfc[\x08\x0a\x0c\x0e]" + _TWO_NUMBERS,
    # Vector instructions: with an address, a constant, a lane, an address and a lane, and nothing.
    rb"\xfd[\x00-\x0b\x5c\x5d]" + _TWO_NUMBERS,
    rb"\xfd[\x0c\x0d].{16}",
    rb"\xfd[\x15-\x22].",
    rb"\xfd[\x54-\x5b]" + _TWO_NUMBERS + rb".",
    rb"\xfd" + _NUMBER,
]
_RUN = re.compile(rb"(?:%b)*+" % b"|".join(_KEPT), re.DOTALL)

_BR_TABLE = 0x0E
_UNREACHABLE = b"\x00"
_BLOCK = b"\x02"
_END = b"\x0b"
_LEAVE = b"\x0c\x00"

# For each opcode: its replacement, and the number of immediates that it drops.
_REPLACED = {
    0x06: (_BLOCK, 0),  # try, whose type serves the block
    0x07: (_LEAVE, 1),  # catch
    0x08: (_UNREACHABLE, 1),  # throw
    0x09: (_UNREACHABLE, 1),  # rethrow
    0x18: (_END, 1),  # delegate
    0x19: (_LEAVE, 0),  # catch_all
}


def strip(body: bytes) -> bytes:
    reader = Reader(body)
    # The local variables.
    reader.vector(lambda _: (reader.number(), reader.byte()))

    parts = []
    copied_to = 0
    while (run := _RUN.match(body, reader.position)) and run.end() < len(body):
        reader.position = run.end()
        opcode = reader.byte()
        if opcode == _BR_TABLE:
            reader.vector(Reader.number)
            reader.number()
            continue
        if opcode not in _REPLACED:
            raise Unsupported(f"it has the WebAssembly instruction {opcode:#04x}")

        replacement, immediates = _REPLACED[opcode]
        parts += [body[copied_to : run.end()], replacement]
        for _ in range(immediates):
            reader.number()
        copied_to = reader.position

        if replacement is _BLOCK:
            reader.number()
    return b"".join([*parts, body[copied_to:]])
