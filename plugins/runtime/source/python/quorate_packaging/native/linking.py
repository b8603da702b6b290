"""Relinks native modules that were built for Pyodide, whose C library is Emscripten's.

Both interpreters are CPython 3.14 on wasm32, and both C libraries derive from musl. So most imports
need no change. Each of the others gets a function of emscripten.wat, a routine of the compiler's
runtime, or a stub that names the import and traps.
"""

import importlib
import os
import re
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from quorate_sandbox.places import LINKED, NATIVE_SUFFIX, RUN_OUTSIDE

from ..cache import filled, tool
from ..problems import Problem
from . import exceptions, methods
from .binary import Import, Kind, Module, Unsupported

_PREFIX = "quorate:"
_ADAPTERS = Path(__file__).with_name("emscripten.wat")

# Emscripten's smaller variants of the same functions.
_ALIASES = {
    "fiprintf": "fprintf",
    "siprintf": "sprintf",
    "__small_printf": "printf",
    "__small_fprintf": "fprintf",
    "__small_sprintf": "sprintf",
}
# WASI has these too, but with other flags or structures, so they would give wrong answers.
_INCOMPATIBLE = """
    accept bind clock_getres clock_nanosleep connect fcntl fstat fstatat getaddrinfo getrusage
    getsockopt ioctl localtime lstat mktime open openat poll readdir scandir select setsockopt socket
    stat timegm times
""".split()  # noqa: SIM905 - a list would take a line for each

# The linker looks for these exports, and the interpreter for the last.
_PUBLIC = re.compile(r"__wasm_.*|_initialize|PyInit_.*")
# Such as `__multi3` and `__fixunstfdi`.
_COMPILER_ROUTINE = re.compile(r"__[a-z]+[hsdt][cfi]\d?")
_THROWS = re.compile(r"_Unwind_.*|__cxa_.*|.*longjmp")
# A line of the linker's error.
_UNRESOLVED = re.compile(rf"^\s*{LINKED}/(\S+) needs (\S+)", re.MULTILINE)


@dataclass(frozen=True)
class Library:
    package: str
    # Its path among the packages.
    name: str
    file: Path


def linked_name(name: str) -> str:
    """componentize-py links only the files with certain suffixes."""
    if name.endswith(".abi3.so"):
        return name
    return re.sub(r"(\.cpython-[\w-]+)?\.so$", "", name) + NATIVE_SUFFIX


class Linker:
    def __init__(self, cache: Path, libraries: list[Library]) -> None:
        self._cache = cache
        self._packages = {one.name: one.package for one in libraries}
        self._modules = {one.name: _read(one) for one in libraries}
        self._adapted = set(re.findall(rf'"{_PREFIX}(\w+)"', _ADAPTERS.read_text()))
        # The signature of each stub, by the name that it replaces.
        self._stubs: dict[str, str] = {}
        self._routines: set[str] = set()

        self._hide_exports()
        for module in self._modules.values():
            self._redirect_imports(module)

    def _hide_exports(self) -> None:
        """The linker has one namespace, but a module's symbols are private to it in CPython."""
        exports = {
            name: {one.name for one in module.exports if not _PUBLIC.fullmatch(one.name)}
            for name, module in self._modules.items()
        }
        prefixes = {name: f"{index}:" for index, name in enumerate(self._modules)}
        # A wheel may bundle the libraries that its modules need.
        bundled = [
            name
            for name, module in self._modules.items()
            if not any(one.name.startswith("PyInit_") for one in module.exports)
        ]

        for name, module in self._modules.items():
            scope = [name, *(it for it in bundled if self._packages[it] == self._packages[name])]
            for imported in module.imports:
                if owner := next((it for it in scope if imported.name in exports[it]), None):
                    imported.name = prefixes[owner] + imported.name
            for exported in module.exports:
                if exported.name in exports[name]:
                    exported.name = prefixes[name] + exported.name

    def _redirect_imports(self, module: Module) -> None:
        module.needed = ["libc.so", "libpython3.14.so"]
        if any(one.name.startswith("_Z") for one in module.imports):
            module.needed += ["libc++.so", "libc++abi.so"]

        for imported in module.imports:
            imported.name = _ALIASES.get(imported.name, imported.name)
            if imported.name in self._adapted:
                imported.name = _PREFIX + imported.name
            elif imported.name in _INCOMPATIBLE:
                self._stub(module, imported)

    def _stub(self, module: Module, imported: Import) -> None:
        self._stubs[imported.name] = self._stubs.get(imported.name) or module.signature(imported)
        imported.name = _PREFIX + imported.name

    def supply(self, error: str) -> bool:
        """Provides the symbols that the linker has missed. Returns whether it has missed any."""
        unresolved = _UNRESOLVED.findall(error)
        for name, symbol in unresolved:
            imports = self._modules[name].imports if name in self._modules else []
            is_data = any(one.name == symbol and one.module == "GOT.mem" for one in imports)
            if is_data or symbol.startswith(_PREFIX) or symbol in self._routines or not imports:
                reason = f"it needs the symbol `{symbol.removeprefix(_PREFIX)}`"
                raise Problem(_refusal(self._packages.get(name, "quorate"), name, reason))

        symbols = {symbol for _, symbol in unresolved}
        self._routines |= set(filter(_COMPILER_ROUTINE.fullmatch, symbols))
        for module in self._modules.values():
            for imported in module.imports:
                is_missing = imported.name in symbols and imported.name not in self._routines
                if is_missing and imported.kind is not Kind.TAG:
                    self._stub(module, imported)
        return bool(unresolved)

    def write(self, folder: Path) -> None:
        if not self._modules:
            return

        contents = {name: module.encode() for name, module in self._modules.items()}
        contents["quorate_adapters.abi3.so"] = self._assemble(_ADAPTERS.read_text())
        contents["quorate_stubs.abi3.so"] = self._assemble(_stubs_text(self._stubs))
        for name, content in contents.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_bytes(content)

        if self._routines:
            self._link_routines(folder / "quorate_routines.abi3.so")

    def _assemble(self, text: str) -> bytes:
        sys.path.insert(0, str(tool(self._cache, "wasmtime")))
        return bytes(importlib.import_module("wasmtime").wat2wasm(text))

    def _link_routines(self, library: Path) -> None:
        zig = tool(self._cache, "ziglang")

        def build(folder: Path) -> None:
            target = ["-target", "wasm32-freestanding", "-OReleaseSmall", "-fPIC", "-fno-builtin"]
            source = zig / "ziglang/lib/compiler_rt.zig"
            _run_zig(zig, "build-obj", source, *target, f"-femit-bin={folder}/routines.o")

        built = filled(self._cache / "python" / f"routines-{zig.name}", build)
        options = ["--experimental-pic", "-shared", "--unresolved-symbols=import-dynamic"]
        options += [f"--export-if-defined={name}" for name in sorted(self._routines)]
        _run_zig(zig, "wasm-ld", *options, "--gc-sections", built / "routines.o", "-o", library)


def _read(library: Library) -> Module:
    try:
        module = Module(library.file.read_bytes())
        module.bodies = [exceptions.strip(body) for body in module.bodies]
        methods.fit_signatures(module)
    except Unsupported as reason:
        raise Problem(_refusal(library.package, library.name, str(reason))) from None
    return module


def _refusal(package: str, module: str, reason: str) -> str:
    return (
        f"the sandbox cannot load {module} of the package `{package}`, because {reason}."
        f" Do without that package, or {RUN_OUTSIDE}"
    )


def _stubs_text(stubs: dict[str, str]) -> str:
    messages = ""
    functions = []
    for name, signature in sorted(stubs.items()):
        if _THROWS.fullmatch(name):
            message = "a native module has panicked or thrown, and the sandbox cannot unwind it\n"
        else:
            message = f"a native module has called `{name}`, which the sandbox lacks\n"

        address = f"(i32.add (global.get $data) (i32.const {len(messages)}))"
        report = f"(drop (call $write (i32.const 2) {address} (i32.const {len(message)})))"
        functions.append(f'(func (export "{_PREFIX}{name}") {signature} {report} unreachable)')
        messages += message

    escaped = messages.replace("\n", "\\n")
    return f"""(module
        (@dylink.0 (mem-info (memory {len(messages)} 0)) (needed "libc.so"))
        (import "env" "memory" (memory 0))
        (import "env" "__memory_base" (global $data i32))
        (import "env" "write" (func $write (param i32 i32 i32) (result i32)))
        (data (global.get $data) "{escaped}")
        {" ".join(functions)})"""


def _run_zig(folder: Path, *arguments: str | Path) -> None:
    with tempfile.TemporaryDirectory() as cache:
        env = os.environ | dict.fromkeys(["ZIG_GLOBAL_CACHE_DIR", "ZIG_LOCAL_CACHE_DIR"], cache)
        line = [folder / "ziglang/zig", *arguments]
        done = subprocess.run(line, cwd=cache, env=env, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Problem(f"zig cannot build the routines that native modules need:\n{done.stderr}")
