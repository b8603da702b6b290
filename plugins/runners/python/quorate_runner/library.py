"""Loads the modules that the code may import, and refuses everything else by name."""

import builtins
import importlib
import os
import sys
from collections.abc import Mapping, Sequence
from types import ModuleType
from typing import Any, NoReturn

MODULES = """
    __future__ abc array ast asyncio base64 binascii bisect builtins calendar cmath codecs collections
    colorsys contextlib contextvars copy csv dataclasses datetime decimal difflib enum fnmatch fractions
    functools graphlib hashlib heapq hmac html inspect io ipaddress itertools json keyword logging math
    numbers operator os pathlib pprint random re secrets shlex statistics string struct sys textwrap time
    tomllib traceback types typing unicodedata urllib.parse uuid warnings weakref xml.etree.ElementTree
    zlib
""".split()  # noqa: SIM905 - a list would take a line for each

# The modules above load these at first use, when no file exists any more.
_INDIRECT = """
    _ast_unparse _pydecimal _pylong _strptime _suggestions annotationlib collections.abc copyreg
    encodings.ascii encodings.cp1252 encodings.idna encodings.latin_1
    encodings.raw_unicode_escape encodings.unicode_escape encodings.utf_16 encodings.utf_16_be
    encodings.utf_16_le encodings.utf_32 encodings.utf_8_sig html.entities html.parser linecache locale
    pyexpat string.templatelib tokenize xml.parsers.expat
""".split()  # noqa: SIM905

_PACKAGES = frozenset(name.partition(".")[0] for name in MODULES)


def install() -> None:
    for name in MODULES + _INDIRECT:
        importlib.import_module(name)

    vars(builtins).update(open=_refuse_file, input=_refuse_input)
    vars(sys.modules["io"]).update(open=_refuse_file)


def new_main_module() -> ModuleType:
    """Returns the module in which the code runs."""
    # Not at build time, because componentize-py imports its bindings last.
    sys.meta_path[:] = [_Refuser()]
    # A deployment has no variables, unless an operator has changed it.
    os.environ.clear()

    module = sys.modules["__main__"] = ModuleType("__main__")
    vars(module)["__builtins__"] = _BUILTINS
    return module


def _import(
    name: str,
    globals: Mapping[str, object] | None = None,
    locals: Mapping[str, object] | None = None,
    fromlist: Sequence[str] = (),
    level: int = 0,
) -> ModuleType:
    """Also refuses modules such as `socket`, which `asyncio` has loaded but which cannot work.

    This only gives a clear message. The guard is that the instance has no grants.
    """
    # A built-in function that needs a module also calls this, and always passes a list.
    if name.partition(".")[0] not in _PACKAGES and not isinstance(fromlist, list):
        _refuse_module(name)
    return builtins.__import__(name, globals, locals, fromlist, level)


class _Refuser:
    def find_spec(self, name: str, path: object, target: object = None) -> NoReturn:
        _refuse_module(name)


def _refuse_module(name: str) -> NoReturn:
    message = f"the module `{name}` is not available here; the modules are: {', '.join(MODULES)}"
    raise ModuleNotFoundError(message, name=name)


def _refuse_file(*_arguments: Any, **_keywords: Any) -> NoReturn:
    raise PermissionError("the code has no files; call a tool, or use io.StringIO")


def _refuse_input(*_arguments: Any) -> NoReturn:
    raise EOFError("the code has no standard input; call a tool")


_BUILTINS = vars(builtins) | {"__import__": _import, "open": _refuse_file, "input": _refuse_input}
