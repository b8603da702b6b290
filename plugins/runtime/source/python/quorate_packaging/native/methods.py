"""Fits the functions of a module's methods and attributes to the calls that CPython makes.

C code often leaves out parameters that it does not use, such as the second of a `METH_NOARGS`
method. In WebAssembly, such a call traps. Pyodide's CPython counts the parameters at each call.
Here, the module's tables get a wrapper with the right type instead.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from .binary import END, I32_ADD, Kind, Module, Reader, number

_I32 = b"\x7f"
_CALL = 0x10
_LOCAL_GET = 0x20
_LOCAL_SET = 0x21
_LOCAL_TEE = 0x22
_GLOBAL_GET = 0x23
_I32_STORE = 0x36
_I32_CONST = 0x41
_I32_SUB = 0x6B

# For the flags of a `PyMethodDef`: the arguments of a call. The flags of the mask do not matter.
_ARGUMENTS = {0x01: 2, 0x03: 3, 0x04: 2, 0x08: 2}
_BINDING_MASK = 0x70
# The distance from `tp_name` to `tp_getset` in a type, and the number of the latter in a slot.
_NAME_TO_GETSET = 112
_GETSET_SLOT = 73
_GETSET_BYTES = 20


@dataclass(frozen=True)
class _Sum:
    """A value that is known only once the module is loaded."""

    # The index of a global, if the value depends on one.
    base: int | None
    offset: int


def fit_signatures(module: Module) -> None:
    names = {one.name: index for index, one in enumerate(module.imported(Kind.GLOBAL))}
    exports = {one.name: one.index for one in module.exports}
    if not (
        "__wasm_apply_data_relocs" in exports and {"__memory_base", "__table_base"} <= names.keys()
    ):
        return

    first_defined = len(module.imported(Kind.FUNCTION))
    relocator = exports["__wasm_apply_data_relocs"] - first_defined
    memory = names["__memory_base"]
    table = names["__table_base"]
    data = _Data(module.data, _relocations(module.bodies[relocator]), memory, table)

    fixes = b""
    for address, count in sorted({*data.methods(), *data.attributes()}):
        function = module.table[data.pointers[address].offset]
        if function < first_defined:
            continue

        parameters, results = module.types[module.functions[function - first_defined]]
        if parameters == _I32 * len(parameters) and len(parameters) < count and results == _I32:
            module.table.append(first_defined + len(module.bodies))
            _add_wrapper(module, function, len(parameters), count)
            fixes += _sum(memory, address) + _sum(table, len(module.table) - 1)
            fixes += bytes([_I32_STORE, 2, 0])

    module.bodies[relocator] = module.bodies[relocator][:-1] + fixes + bytes([END])


def _add_wrapper(module: Module, function: int, used: int, count: int) -> None:
    kind = (_I32 * count, _I32)
    if kind not in module.types:
        module.types.append(kind)
    module.functions.append(module.types.index(kind))

    arguments = b"".join(bytes([_LOCAL_GET, index]) for index in range(used))
    module.bodies.append(b"\0" + arguments + bytes([_CALL]) + number(function) + bytes([END]))


def _sum(base: int, offset: int) -> bytes:
    # A constant is signed, and the padding keeps it positive.
    constant = bytes(offset >> shift & 0x7F | 0x80 for shift in (0, 7, 14, 21)) + b"\0"
    return bytes([_GLOBAL_GET]) + number(base) + bytes([_I32_CONST]) + constant + bytes([I32_ADD])


def _relocations(body: bytes) -> dict[int, _Sum]:
    """Evaluates the function that writes the pointers in a module's data. Returns them by address."""
    reader = Reader(body)
    reader.vector(lambda _: (reader.number(), reader.byte()))

    pointers = {}
    stack: list[_Sum] = []
    variables: dict[int, _Sum] = {}
    while True:
        opcode = reader.byte()
        if opcode == _GLOBAL_GET:
            stack.append(_Sum(reader.number(), 0))
        elif opcode == _I32_CONST:
            stack.append(_Sum(None, reader.signed()))
        elif opcode == I32_ADD:
            one, other = stack.pop(), stack.pop()
            stack.append(
                _Sum(other.base if one.base is None else one.base, one.offset + other.offset)
            )
        elif opcode == _I32_SUB:
            subtracted = stack.pop().offset
            stack[-1] = _Sum(stack[-1].base, stack[-1].offset - subtracted)
        elif opcode == _LOCAL_GET:
            stack.append(variables[reader.number()])
        elif opcode in (_LOCAL_SET, _LOCAL_TEE):
            variables[reader.number()] = stack.pop() if opcode == _LOCAL_SET else stack[-1]
        elif opcode == _I32_STORE:
            _alignment, offset = reader.number(), reader.number()
            value = stack.pop()
            pointers[stack.pop().offset + offset] = value
        else:
            return pointers


class _Data:
    """Each search yields the address of a pointer to a function, and the arguments that it gets."""

    def __init__(self, content: bytes, pointers: dict[int, _Sum], memory: int, table: int) -> None:
        self._content = content
        self.pointers = pointers
        self._memory = memory
        self._table = table

    def _points(self, address: int, base: int) -> bool:
        return address in self.pointers and self.pointers[address].base == base

    def _number(self, address: int) -> int:
        """A pointer counts as -1."""
        if address in self.pointers:
            return -1
        return int.from_bytes(self._content[address : address + 4], "little")

    def _is_name(self, address: int) -> bool:
        if not self._points(address, self._memory):
            return False
        start = self.pointers[address].offset
        name = self._content[start : start + 128].partition(b"\0")[0]
        return name.decode("latin-1").replace(".", "_").isidentifier()

    def methods(self) -> Iterator[tuple[int, int]]:
        """A `PyMethodDef` has a name, a function, flags and a text."""
        for address in self.pointers:
            is_method = self._points(address, self._table) and self._is_name(address - 4)
            count = _ARGUMENTS.get(self._number(address + 4) & ~_BINDING_MASK)
            if is_method and count and self._number(address + 8) <= 0:
                yield address, count

    def attributes(self) -> Iterator[tuple[int, int]]:
        """A `PyGetSetDef` starts with a name, a getter and a setter."""
        for address, pointer in self.pointers.items():
            name = address - _NAME_TO_GETSET
            is_in_type = self._is_name(name) and self._number(name + 4) > 0
            is_in_slot = self._number(address - 4) == _GETSET_SLOT
            if pointer.base != self._memory or not (is_in_type or is_in_slot):
                continue

            entry = pointer.offset
            while self._is_name(entry):
                for field, count in ((entry + 4, 2), (entry + 8, 3)):
                    if self._points(field, self._table):
                        yield field, count
                entry += _GETSET_BYTES
