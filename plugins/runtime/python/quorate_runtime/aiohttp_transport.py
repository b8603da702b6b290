"""Gives aiohttp's client a transport that ends in `wasi:http`.

aiohttp still writes and parses HTTP/1.1, so its redirects, cookies and decoding are unchanged.
"""

import asyncio
import errno
from collections.abc import AsyncIterator, Callable
from typing import Any

from . import wire
from .event_loop import suspend
from .exchange import CHUNK_BYTES, CONNECT_ERRORS, NO_PROXIES, ConnectTimeoutError, Exchange
from .tls import NO_CLIENT_CERTIFICATES, SSLCertVerificationError, SSLError, has_identity

HEAD_BYTES_MAX = 1 << 20


class Transport(asyncio.Transport):
    """Carries one request and its response."""

    def __init__(
        self,
        protocol: Any,
        url: Any,
        connect_timeout: float | None,
        wrap: Callable[[OSError], Exception],
    ) -> None:
        """`wrap` returns aiohttp's exception for a failure to connect."""
        super().__init__()
        self._protocol = protocol
        self._url = url
        self._connect_timeout = connect_timeout
        self._wrap = wrap

        self._written = asyncio.StreamReader(HEAD_BYTES_MAX)
        self._is_reading = asyncio.Event()
        self._is_reading.set()
        self._is_closing = False
        self._exchange: Exchange | None = None
        self._task = asyncio.create_task(self._relay())

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._written.feed_data(bytes(data))

    def get_write_buffer_size(self) -> int:
        return 0

    def pause_reading(self) -> None:
        self._is_reading.clear()

    def resume_reading(self) -> None:
        self._is_reading.set()

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        self._end(None)

    abort = close

    def _end(self, error: OSError | None) -> None:
        if self._is_closing:
            return

        self._is_closing = True
        if self._exchange:
            self._exchange.close()
        self._task.cancel()
        self._task.get_loop().call_soon(self._protocol.connection_lost, error)

    async def _relay(self) -> None:
        try:
            await self._send_and_receive()
        except CONNECT_ERRORS as error:
            # The node connects only once it has a request, which is later than aiohttp expects.
            self._protocol.set_exception(self._wrap(error), error)
        except OSError as error:
            self._end(error)
        finally:
            self._end(None)

    async def _send_and_receive(self) -> None:
        request = wire.RequestHead((await self._written.readuntil(b"\r\n\r\n")).rstrip(b"\r\n"))
        authority = self._url.raw_authority.rpartition("@")[2]
        scheme = "https" if self._url.scheme in ("https", "wss") else "http"
        exchange = Exchange(request.request(scheme, authority), self._connect_timeout, suspend)
        self._exchange = exchange

        if request.headers.get(b"expect", b"").lower() == b"100-continue":
            self._protocol.data_received(b"HTTP/1.1 100 Continue\r\n\r\n")
        async for part in self._body(request):
            await exchange.write(part, None)
        exchange.finish()

        head, is_chunked = wire.response_head(request, *await exchange.head(None))
        await self._deliver(head)
        while data := await exchange.read(None):
            await self._deliver(wire.chunk(data) if is_chunked else data)
        if is_chunked:
            await self._deliver(wire.chunk(b""))

    async def _body(self, request: wire.RequestHead) -> AsyncIterator[bytes]:
        if request.is_chunked:
            while size := int((await self._written.readline()).partition(b";")[0], 16):
                yield await self._written.readexactly(size)
                await self._written.readline()
            return

        left = int(request.headers.get(b"content-length", 0))
        while left:
            part = await self._written.read(min(left, CHUNK_BYTES))
            left -= len(part)
            yield part

    async def _deliver(self, data: bytes) -> None:
        self._protocol.data_received(data)
        await self._is_reading.wait()


def adapt_aiohttp(aiohttp: Any) -> None:
    async def create_connection(self: Any, request: Any, _traces: Any, timeout: Any) -> Any:
        def wrap(error: OSError) -> Any:
            if isinstance(error, ConnectTimeoutError):
                return aiohttp.ServerTimeoutError(f"Connection timeout to host {request.url}")
            if isinstance(error, SSLCertVerificationError):
                return aiohttp.ClientConnectorCertificateError(request.connection_key, error)
            if isinstance(error, SSLError):
                return aiohttp.ClientConnectorSSLError(request.connection_key, error)
            return aiohttp.ClientConnectorError(request.connection_key, error)

        if request.proxy:
            raise wrap(OSError(errno.ENOTSUP, NO_PROXIES))
        if self._get_fingerprint(request) or has_identity(self._get_ssl_context(request)):
            raise wrap(SSLError(errno.ENOTSUP, NO_CLIENT_CERTIFICATES))

        protocol = self._factory()
        protocol.connection_made(Transport(protocol, request.url, timeout.sock_connect, wrap))
        # The node has the pool of connections.
        protocol.force_close()
        return protocol

    aiohttp.TCPConnector._create_connection = create_connection
