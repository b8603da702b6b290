"""Replaces the methods of the default transports of httpx and httpx2 with ones on `wasi:http`."""

from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

from .event_loop import block, suspend
from .exchange import (
    CONNECT_ERRORS,
    NO_PROXIES,
    REASONS,
    ConnectTimeoutError,
    Exchange,
    Wait,
    create_request,
    run,
)
from .tls import NO_CLIENT_CERTIFICATES, has_identity


@contextmanager
def translate(httpx: Any, timeout: type[Exception], other: type[Exception]) -> Iterator[None]:
    try:
        yield
    except ConnectTimeoutError as error:
        raise httpx.ConnectTimeout(str(error)) from error
    except CONNECT_ERRORS as error:
        raise httpx.ConnectError(str(error)) from error
    except ConnectionResetError as error:
        raise httpx.RemoteProtocolError(str(error)) from error
    except TimeoutError as error:
        raise timeout(str(error)) from error
    except OSError as error:
        raise other(str(error)) from error


class Body:
    def __init__(self, httpx: Any, exchange: Exchange, timeout: float | None) -> None:
        self._httpx = httpx
        self._exchange = exchange
        self._timeout = timeout

    async def _read(self) -> bytes:
        with translate(self._httpx, self._httpx.ReadTimeout, self._httpx.ReadError):
            return await self._exchange.read(self._timeout)

    def __iter__(self) -> Iterator[bytes]:
        while data := run(self._read()):
            yield data

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while data := await self._read():
            yield data

    def close(self) -> None:
        self._exchange.close()

    async def aclose(self) -> None:
        self.close()


@cache
def body_class(httpx: Any) -> type[Body]:
    return type("Body", (Body, httpx.SyncByteStream, httpx.AsyncByteStream), {})


async def send(httpx: Any, transport: Any, request: Any, wait: Wait) -> Any:
    url = request.url
    if url.scheme not in ("http", "https"):
        raise httpx.UnsupportedProtocol("the URL must start with http:// or https://")
    if transport.unsupported:
        raise httpx.ConnectError(transport.unsupported)

    timeouts = request.extensions.get("timeout", {})
    with translate(httpx, httpx.ConnectTimeout, httpx.LocalProtocolError):
        authority = url.netloc.decode()
        target = url.raw_path.decode()
        head = create_request(request.method, url.scheme, authority, target, request.headers.raw)
        exchange = Exchange(head, timeouts.get("connect"), wait)

    async def write(data: bytes) -> None:
        with translate(httpx, httpx.WriteTimeout, httpx.WriteError):
            await exchange.write(data, timeouts.get("write"))

    try:
        if wait is block:
            for data in request.stream:
                await write(data)
        else:
            async for data in request.stream:
                await write(data)
        with translate(httpx, httpx.WriteTimeout, httpx.LocalProtocolError):
            exchange.finish()
        with translate(httpx, httpx.ReadTimeout, httpx.ReadError):
            status, headers = await exchange.head(timeouts.get("read"))
    except BaseException:
        exchange.close()
        raise

    extensions = {"http_version": b"HTTP/1.1", "reason_phrase": REASONS.get(status, b"")}
    body = body_class(httpx)(httpx, exchange, timeouts.get("read"))
    return httpx.Response(status, headers=headers, stream=body, extensions=extensions)


def adapt_httpx(library: Any) -> None:
    def init(self: Any, verify: Any = True, cert: Any = None, *_args: Any, **options: Any) -> None:
        # A client creates transports that it may never use, so only a request fails.
        self.unsupported = (
            ((cert or has_identity(verify)) and NO_CLIENT_CERTIFICATES)
            or (options.get("proxy") and NO_PROXIES)
            or (options.get("uds") and "the sandbox has no Unix sockets")
        )

    def handle_request(self: Any, request: Any) -> Any:
        return run(send(library, self, request, block))

    async def handle_async_request(self: Any, request: Any) -> Any:
        return await send(library, self, request, suspend)

    library.HTTPTransport.__init__ = library.AsyncHTTPTransport.__init__ = init
    library.HTTPTransport.handle_request = handle_request
    library.AsyncHTTPTransport.handle_async_request = handle_async_request

    # These manage a pool of connections, which is now the node's.
    for name in ("__enter__", "__exit__", "close"):
        setattr(library.HTTPTransport, name, getattr(library.BaseTransport, name))
    for name in ("__aenter__", "__aexit__", "aclose"):
        setattr(library.AsyncHTTPTransport, name, getattr(library.AsyncBaseTransport, name))
