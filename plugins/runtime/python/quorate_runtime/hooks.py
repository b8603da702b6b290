"""Adapts each library right after it is imported, so that an agent pays only for those it uses."""

import importlib
import sys
from collections.abc import Mapping, Sequence
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import Any

# For each library, the module and function that adapt it.
ADAPTERS = {
    "asyncio": ".event_loop.adapt_asyncio",
    "componentize_py_async_support": ".event_loop.adapt_async_support",
    "certifi": ".stdlib.adapt_certifi",
    "socket": ".stdlib.adapt_socket",
}
HTTP_ADAPTERS = {
    "http.client": ".http_client.adapt_http_client",
    "urllib.request": ".http_client.adapt_urllib",
    "urllib3": ".http_client.adapt_urllib3",
    "requests": ".http_client.adapt_requests",
    "httpx": ".httpx_transport.adapt_httpx",
    "httpx2": ".httpx_transport.adapt_httpx",
    "aiohttp": ".aiohttp_transport.adapt_aiohttp",
}


def install(further: Mapping[str, str]) -> None:
    """`further` has the adapters that only the caller needs, in the form of `ADAPTERS`."""
    ADAPTERS.update(further)
    sys.modules["_ssl"] = importlib.import_module(".tls", __package__)
    # The build generates these bindings only for a world that imports `quorate:host/http`.
    if find_spec("wit_world.imports.runtime_outgoing_handler"):
        importlib.import_module(".exchange", __package__)
        ADAPTERS.update(HTTP_ADAPTERS)

    imported = [sys.modules[name] for name in ADAPTERS if name in sys.modules]
    sys.meta_path.insert(0, Finder())
    for module in imported:
        adapt(module)


def adapt(library: ModuleType) -> None:
    module, _, function = ADAPTERS[library.__name__].rpartition(".")
    getattr(importlib.import_module(module, __package__), function)(library)


class Finder:
    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name not in ADAPTERS:
            return None

        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            if spec := finder.find_spec(name, path, target):
                loader: Any = spec.loader and AdaptingLoader(spec.loader)
                spec.loader = loader
                return spec
        return None


class AdaptingLoader:
    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        adapt(module)
