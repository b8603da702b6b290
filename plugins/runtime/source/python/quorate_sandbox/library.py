"""Imports the client library with a stand-in for the part of aiohttp that its transport uses.

The stand-in is in `sys.modules` only during that import, so no other package mistakes it for aiohttp.
"""

import importlib
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from dataclasses import dataclass
from types import ModuleType
from typing import Any, Protocol, Self


class ClientError(Exception):
    """Never raised, because the library also takes an `OSError` for a network error."""


class NotConnected(OSError):
    """The server has not seen the request."""


@dataclass(frozen=True)
class Timeouts:
    total: float | None = None
    sock_connect: float | None = None
    sock_read: float | None = None


class Body(Protocol):
    async def read(self) -> bytes:
        """Returns the next part, which is empty only at the end."""

    def close(self) -> None: ...


class Headers(dict[str, str]):
    """The names are in lower case, which is how the library asks for them."""

    def __init__(self, fields: Iterable[tuple[bytes, bytes]]) -> None:
        self._fields = [(name.decode().lower(), it.decode(errors="replace")) for name, it in fields]
        super().__init__(self._fields)

    def getall(self, name: str, default: list[str]) -> list[str]:
        return [value for own, value in self._fields if own == name] or default


class Response:
    def __init__(self, status: int, headers: Headers, body: Body) -> None:
        self.status = status
        self.headers = headers
        media = headers.get("content-type", "application/octet-stream")
        self.content_type = media.partition(";")[0].strip().lower()
        self._body = body

    @property
    def content(self) -> Self:
        return self

    async def iter_any(self) -> AsyncIterator[bytes]:
        while part := await self._body.read():
            yield part

    async def read(self) -> bytes:
        parts = []
        try:
            while part := await self._body.read():
                parts.append(part)
        finally:
            self.close()
        return b"".join(parts)

    def close(self) -> None:
        self._body.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_exception: object) -> None:
        self.close()


# Takes the method, the URL, the headers and the body.
Send = Callable[[str, str, dict[str, str], bytes | None, Timeouts], Awaitable[Response]]


class _Connector:
    """The node owns the connections."""

    def __init__(self, limit: int) -> None:
        pass

    def __del__(self) -> None:
        pass


def load(send: Send) -> None:
    class Session:
        def __init__(self, connector: _Connector) -> None:
            self.closed = False

        def request(self, method: str, url: str, **options: Any) -> Awaitable[Response]:
            return send(method, url, options["headers"], options["data"], options["timeout"])

        def detach(self) -> None:
            self.closed = True

        async def close(self) -> None:
            self.detach()

    members: dict[str, dict[str, object]] = {
        "aiohttp": {
            "ClientConnectorCertificateError": ClientError,
            "ClientConnectorError": NotConnected,
            "ClientError": ClientError,
            "ClientResponse": Response,
            "ClientSession": Session,
            "ClientTimeout": Timeouts,
            "ConnectionTimeoutError": NotConnected,
            "SocketTimeoutError": ClientError,
            "StreamReader": Response,
            "TCPConnector": _Connector,
        },
        "aiohttp.http": {"HttpProcessingError": ClientError},
        "yarl": {"URL": lambda url, encoded: url},
    }

    for name, attributes in members.items():
        sys.modules[name] = ModuleType(name)
        vars(sys.modules[name]).update(attributes)
    try:
        # The package would load each of its names on first use, when the stand-in is gone.
        package = importlib.import_module("quorate")
        for name in package.__all__:
            getattr(package, name)
    finally:
        for name in members:
            del sys.modules[name]
