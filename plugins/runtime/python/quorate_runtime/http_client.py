"""Gives `http.client`, and so urllib, urllib3 and requests, a socket that ends in `wasi:http`.

The libraries still write and parse HTTP/1.1, so their redirects, retries and decoding are unchanged.
"""

import errno
import io
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.client import IncompleteRead as BaseIncompleteRead
from typing import Any

from . import wire
from .event_loop import block
from .exchange import CONNECT_ERRORS, CUT, NO_PROXIES, Exchange, run
from .tls import NO_CLIENT_CERTIFICATES, SSLError, has_identity


class IncompleteRead(BaseIncompleteRead):
    """States the cause instead of a number of bytes, which only the caller knows."""

    def __repr__(self) -> str:
        return f"IncompleteRead({CUT})"


class Socket:
    """Parses the requests that a connection writes, and starts an exchange for each."""

    def __init__(self, connection: Any, scheme: str, wrap: Callable[[OSError], Exception]) -> None:
        if connection._tunnel_host:
            raise OSError(errno.ENOTSUP, NO_PROXIES)

        host = connection.host.strip("[]")
        host = f"[{host}]" if ":" in host else host.encode("idna").decode()
        is_default_port = connection.port == connection.default_port
        self._authority = host if is_default_port else f"{host}:{connection.port}"
        self._scheme = scheme
        self._wrap = wrap
        is_set = isinstance(connection.timeout, int | float | None)
        self._timeout: float | None = connection.timeout if is_set else socket.getdefaulttimeout()
        self._reset()

    def _reset(self) -> None:
        self._exchange: Exchange | None = None
        self._head: wire.RequestHead | None = None
        self._unparsed = b""
        self._chunk_left = 0

    def settimeout(self, timeout: float | None) -> None:
        self._timeout = timeout

    def gettimeout(self) -> float | None:
        return self._timeout

    def setsockopt(self, *_args: object) -> None:
        """The node owns the real socket."""

    @contextmanager
    def _connecting(self) -> Iterator[None]:
        # The node connects only once it has a request, which is later than the libraries expect.
        try:
            yield
        except CONNECT_ERRORS as error:
            raise self._wrap(error) from None

    def sendall(self, data: bytes) -> None:
        with self._connecting():
            if self._exchange is None:
                # `http.client` writes the head in one piece.
                head, _blank, data = bytes(data).partition(b"\r\n\r\n")
                self._exchange = self._start(head)
            is_chunked = self._head and self._head.is_chunked
            for part in self._dechunk(data) if is_chunked else [data]:
                run(self._exchange.write(part, self._timeout))

    def _start(self, head: bytes) -> Exchange:
        self._head = wire.RequestHead(head)
        request = self._head.request(self._scheme, self._authority)
        return Exchange(request, self._timeout, block)

    def _dechunk(self, data: bytes) -> Iterator[bytes]:
        self._unparsed += data
        while self._unparsed:
            if self._chunk_left:
                part = self._unparsed[: self._chunk_left]
                self._unparsed = self._unparsed[len(part) :]
                self._chunk_left -= len(part)
                yield part
            elif b"\r\n" in self._unparsed:
                # The line is a size, or the empty rest of the line that ends a chunk.
                line, self._unparsed = self._unparsed.split(b"\r\n", 1)
                self._chunk_left = int(line.partition(b";")[0] or b"0", 16)
            else:
                return

    def makefile(self, _mode: str) -> io.BufferedReader:
        """Ends the request. As with a real socket, the response outlives `close`."""
        exchange = self._exchange
        request = self._head
        self._reset()
        if exchange is None or request is None:
            raise OSError(errno.ENOTCONN, "no request was sent")

        try:
            with self._connecting():
                exchange.finish()
                status, headers = run(exchange.head(self._timeout))
        except BaseException:
            exchange.close()
            raise

        head, is_chunked = wire.response_head(request, status, headers)
        return io.BufferedReader(Reader(self, exchange, head, is_chunked))

    def close(self) -> None:
        if self._exchange:
            self._exchange.close()
        self._reset()


class Reader(io.RawIOBase):
    """A response in the form of HTTP/1.1."""

    def __init__(self, sock: Socket, exchange: Exchange, head: bytes, is_chunked: bool) -> None:
        self._socket = sock
        self._exchange = exchange
        self._pending = io.BytesIO(head)
        self._is_chunked = is_chunked

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if count := self._pending.readinto(buffer):
            return count

        try:
            data = run(self._exchange.read(self._socket.gettimeout()))
        except ConnectionResetError as error:
            raise IncompleteRead(b"") from error
        if self._is_chunked:
            self._is_chunked = bool(data)
            data = wire.chunk(data)
        self._pending = io.BytesIO(data)
        return self._pending.readinto(buffer)

    def close(self) -> None:
        self._exchange.close()
        super().close()


def adapt_http_client(client: Any) -> None:
    def connect(self: Any) -> None:
        scheme = "https" if isinstance(self, client.HTTPSConnection) else "http"
        if scheme == "https" and has_identity(self._context):
            raise SSLError(NO_CLIENT_CERTIFICATES)
        self.sock = Socket(self, scheme, lambda error: error)

    client.HTTPConnection.connect = client.HTTPSConnection.connect = connect
    # The finalizer of a response reads this, also after `makefile` has failed in its constructor.
    client.HTTPResponse.fp = None


def adapt_urllib(request: Any) -> None:
    original = request.AbstractHTTPHandler.do_open

    def do_open(*args: Any, **options: Any) -> Any:
        try:
            return original(*args, **options)
        except CONNECT_ERRORS as error:
            raise request.URLError(error) from error

    request.AbstractHTTPHandler.do_open = do_open


def adapt_urllib3(urllib3: Any) -> None:
    connection = urllib3.connection

    def connect(self: Any) -> None:
        def wrap(error: OSError) -> Any:
            if isinstance(error, SSLError):
                return error
            if isinstance(error, TimeoutError):
                return urllib3.exceptions.ConnectTimeoutError(self, str(error))
            return urllib3.exceptions.NewConnectionError(self, str(error))

        is_https = isinstance(self, connection.HTTPSConnection)
        if is_https and (
            self.cert_file or self.assert_fingerprint or has_identity(self.ssl_context)
        ):
            raise SSLError(NO_CLIENT_CERTIFICATES)
        self.sock = Socket(self, "https" if is_https else "http", wrap)
        self.is_verified = is_https

    connection.HTTPConnection.connect = connection.HTTPSConnection.connect = connect
    # Versions 2 and 1 ask here whether the server has closed an idle connection, and botocore
    # whether it has sent `100 Continue`.
    for module in (connection, urllib3.util.connection, urllib3.util):
        module.wait_for_read = lambda _socket, timeout: False


def adapt_requests(requests: Any) -> None:
    original = requests.adapters.HTTPAdapter.cert_verify

    def cert_verify(self: Any, conn: Any, url: str, verify: Any, cert: Any) -> None:
        # The node always verifies. This only skips the search for a file of trusted roots.
        original(self, conn, url, False, cert)

    requests.adapters.HTTPAdapter.cert_verify = cert_verify
