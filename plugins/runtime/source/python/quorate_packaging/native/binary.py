"""Reads and writes as much of a WebAssembly module as relinking changes.

See https://webassembly.github.io/spec/core/binary/, and for the section `dylink.0`,
https://github.com/WebAssembly/tool-conventions/blob/main/DynamicLinking.md.
"""

import enum
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeVar

T = TypeVar("T")

MAGIC = b"\0asm\x01\0\0\0"
END = 0x0B
I32_ADD = 0x6A

_VALUE_TYPES = {0x7F: "i32", 0x7E: "i64", 0x7D: "f32", 0x7C: "f64", 0x7B: "v128"}
_DYLINK = "dylink.0"
# Its subsections.
_SIZES = 1
_NEEDED = 2


class Unsupported(Exception):
    """The module uses a feature that the sandbox lacks."""


class Section(enum.IntEnum):
    CUSTOM = 0
    TYPE = 1
    IMPORT = 2
    FUNCTION = 3
    EXPORT = 7
    ELEMENT = 9
    CODE = 10
    DATA = 11
    TAG = 13


class Kind(enum.IntEnum):
    FUNCTION = 0
    TABLE = 1
    MEMORY = 2
    GLOBAL = 3
    TAG = 4


@dataclass
class Import:
    module: str
    name: str
    kind: Kind
    # Its encoded type.
    description: bytes


@dataclass
class Export:
    name: str
    kind: Kind
    index: int


class Reader:
    def __init__(self, data: bytes, position: int = 0) -> None:
        self.data = data
        self.position = position

    def take(self, count: int) -> bytes:
        self.position += count
        return self.data[self.position - count : self.position]

    def byte(self) -> int:
        return self.take(1)[0]

    def number(self) -> int:
        """Reads an unsigned LEB128."""
        value = 0
        shift = 0
        while (byte := self.byte()) >= 0x80:
            value |= (byte & 0x7F) << shift
            shift += 7
        return value | byte << shift

    def signed(self) -> int:
        start = self.position
        value = self.number()
        bits = 7 * (self.position - start)
        return value - (1 << bits) if value >> (bits - 1) else value

    def sized(self) -> bytes:
        return self.take(self.number())

    def name(self) -> str:
        return self.sized().decode()

    def vector(self, item: Callable[["Reader"], T]) -> list[T]:
        return [item(self) for _ in range(self.number())]

    def sections(self) -> list[tuple[int, bytes]]:
        found = []
        while self.position < len(self.data):
            found.append((self.byte(), self.sized()))
        return found


def number(value: int) -> bytes:
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + number(value >> 7)


def sized(data: bytes) -> bytes:
    return number(len(data)) + data


def vector(items: list[bytes]) -> bytes:
    return number(len(items)) + b"".join(items)


def _joined(sections: list[tuple[int, bytes]]) -> bytes:
    return b"".join(bytes([kind]) + sized(content) for kind, content in sections)


class Module:
    """A shared library. `encode` writes the public fields as they are by then, and no tags."""

    def __init__(self, binary: bytes) -> None:
        self._sections = Reader(binary, len(MAGIC)).sections()
        contents = dict(self._sections)

        def items(section: Section, item: Callable[[Reader], T]) -> list[T]:
            return Reader(contents.get(section, b"\0")).vector(item)

        link_info = Reader(self._sections[0][1])
        if self._sections[0][0] != Section.CUSTOM or link_info.name() != _DYLINK:
            raise Unsupported("it is not a shared library")
        self._link_info = dict(link_info.sections())

        self.types = items(Section.TYPE, _read_type)
        self.imports = items(Section.IMPORT, _read_import)
        self.exports = items(Section.EXPORT, _read_export)
        # The type and the body of each function that it defines.
        self.functions = items(Section.FUNCTION, Reader.number)
        self.bodies = items(Section.CODE, Reader.sized)
        self.needed: list[str] = []

        # The linker gives a library at most one segment of each kind.
        segments = items(Section.ELEMENT, lambda it: (_read_offset(it), it.vector(Reader.number)))
        data = items(Section.DATA, lambda it: (_read_offset(it), it.sized()))
        if len(segments) > 1:
            raise Unsupported("it has several tables")
        # The functions that it has pointers to.
        self._table_offset, self.table = segments[0] if segments else (b"", [])
        self._table_length = len(self.table)
        self.data = data[0][1] if len(data) == 1 else b""

    def imported(self, kind: Kind) -> list[Import]:
        """These come first among the indexes of their kind."""
        return [one for one in self.imports if one.kind is kind]

    def signature(self, imported: Import) -> str:
        """The type of a function in the text format. One that is only pointed to has none."""
        if imported.kind is not Kind.FUNCTION:
            return ""

        parameters, results = (
            " ".join(_VALUE_TYPES.get(code, "externref") for code in codes)
            for codes in self.types[Reader(imported.description).number()]
        )
        return f"(param {parameters}) (result {results})"

    def encode(self) -> bytes:
        imports = [_encode_import(one) for one in self.imports if one.kind is not Kind.TAG]
        exports = [_encode_export(one) for one in self.exports if one.kind is not Kind.TAG]
        table = self._table_offset + vector([number(function) for function in self.table])
        changed: dict[int, bytes] = {
            Section.TYPE: vector(
                [b"\x60" + sized(one) + sized(other) for one, other in self.types]
            ),
            Section.IMPORT: vector(imports),
            Section.FUNCTION: vector([number(kind) for kind in self.functions]),
            Section.EXPORT: vector(exports),
            Section.ELEMENT: vector([table] if self._table_offset else []),
            Section.CODE: vector([sized(body) for body in self.bodies]),
        }
        kept = [
            (kind, changed.get(kind, content))
            for kind, content in self._sections
            if kind not in (Section.CUSTOM, Section.TAG)
        ]
        return MAGIC + _joined([(Section.CUSTOM, self._encode_link_info()), *kept])

    def _encode_link_info(self) -> bytes:
        # The size and the alignment of its memory, and then those of its table.
        reader = Reader(self._link_info[_SIZES])
        sizes = [reader.number() for _ in range(4)]
        sizes[2] += len(self.table) - self._table_length

        parts = self._link_info | {
            _SIZES: b"".join(map(number, sizes)),
            _NEEDED: vector([sized(name.encode()) for name in self.needed]),
        }
        return sized(_DYLINK.encode()) + _joined(sorted(parts.items()))


def _read_type(reader: Reader) -> tuple[bytes, bytes]:
    """Returns the parameters and the results."""
    reader.byte()
    return reader.sized(), reader.sized()


def _read_offset(reader: Reader) -> bytes:
    """Returns the head of a segment as it is. A passive one has no offset."""
    start = reader.position
    mode = reader.number()
    if mode > 1:
        raise Unsupported("it has several tables or memories")

    while mode == 0 and (opcode := reader.byte()) != END:
        if opcode != I32_ADD:
            reader.number()
    return reader.data[start : reader.position]


def _read_import(reader: Reader) -> Import:
    module = reader.name()
    name = reader.name()
    kind = Kind(reader.byte())

    start = reader.position
    match kind:
        case Kind.FUNCTION:
            reader.number()
        case Kind.GLOBAL | Kind.TAG:
            reader.byte()
            reader.number()
        case Kind.TABLE | Kind.MEMORY:
            reader.take(1 if kind is Kind.TABLE else 0)
            has_maximum = reader.byte() & 1
            for _ in range(1 + has_maximum):
                reader.number()
    return Import(module, name, kind, reader.data[start : reader.position])


def _read_export(reader: Reader) -> Export:
    return Export(reader.name(), Kind(reader.byte()), reader.number())


def _encode_import(one: Import) -> bytes:
    names = sized(one.module.encode()) + sized(one.name.encode())
    return names + bytes([one.kind]) + one.description


def _encode_export(one: Export) -> bytes:
    return sized(one.name.encode()) + bytes([one.kind]) + number(one.index)
