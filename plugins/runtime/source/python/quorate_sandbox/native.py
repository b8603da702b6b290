"""Loads the native modules that are linked into the interpreter.

The packages have an empty file in the place of each, so the usual finder finds it.
"""

import _imp
import copy
from importlib.machinery import ExtensionFileLoader, ModuleSpec
from types import ModuleType
from typing import Any

from .places import LINKED, PACKAGES


def install() -> None:
    loader: Any = ExtensionFileLoader
    loader.create_module = _create_module


def _create_module(loader: ExtensionFileLoader, spec: ModuleSpec) -> ModuleType:
    if not loader.path.startswith(f"{PACKAGES}/"):
        raise ImportError(
            f"the sandbox loads native modules only from WebAssembly wheels, and not {loader.path}",
            name=spec.name,
        )

    linked = copy.copy(spec)
    linked.origin = LINKED + loader.path.removeprefix(PACKAGES)
    module = _imp.create_dynamic(linked)
    module.__file__ = loader.path
    return module
