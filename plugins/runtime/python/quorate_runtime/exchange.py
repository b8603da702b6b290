"""One HTTP request and its response, on `wasi:http`.

The methods are coroutines, so that blocking and asyncio clients share them. They raise `OSError`.
"""

import errno
import socket
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import ExitStack
from http import HTTPStatus
from typing import Any, TypeVar, cast

from componentize_py_types import Err
from wit_world.imports import runtime_outgoing_handler as handler
from wit_world.imports import runtime_streams as streams
from wit_world.imports import runtime_types as types

from .event_loop import drop, nanoseconds
from .tls import SSLCertVerificationError, SSLError

T = TypeVar("T")
Wait = Callable[[Any, float | None], Awaitable[None]]

CHUNK_BYTES = 64 << 10
REASONS = {status.value: status.phrase.encode() for status in HTTPStatus}
NO_PROXIES = "code in the sandbox cannot choose a proxy; the node's configuration does"

# An instance that runs many jobs makes this name the job and the step that are sending a request.
origin: Callable[[], bytes | None] = lambda: None


class ConnectTimeoutError(TimeoutError): ...


class UnreachableError(ConnectionError): ...


# After one of these, the server has not seen the request.
CONNECT_ERRORS = (
    ConnectionRefusedError,
    ConnectTimeoutError,
    PermissionError,
    SSLError,
    UnreachableError,
    socket.gaierror,
)

DENIED = "the sandbox denied the request: it needs the grant `http`, and the host must be allowed"
CUT = "the connection was closed before the response was complete"

# For WASI's error codes: the exception, its number and its text.
ERRORS: dict[str, tuple[type[OSError], int, str]] = {
    "DnsTimeout": (socket.gaierror, socket.EAI_AGAIN, "name lookup timed out"),
    "DnsError": (socket.gaierror, socket.EAI_NONAME, "name lookup failed"),
    "DestinationNotFound": (socket.gaierror, socket.EAI_NONAME, "host not found"),
    "DestinationUnavailable": (UnreachableError, errno.EHOSTUNREACH, "host unreachable"),
    "DestinationIpUnroutable": (UnreachableError, errno.EHOSTUNREACH, "no route to host"),
    "DestinationIpProhibited": (PermissionError, errno.EACCES, "the address is not allowed"),
    "HttpRequestDenied": (PermissionError, errno.EACCES, DENIED),
    "ConnectionRefused": (ConnectionRefusedError, errno.ECONNREFUSED, "connection refused"),
    "ConnectionTimeout": (ConnectTimeoutError, errno.ETIMEDOUT, "connecting timed out"),
    "ConnectionReadTimeout": (TimeoutError, errno.ETIMEDOUT, "timed out"),
    "ConnectionWriteTimeout": (TimeoutError, errno.ETIMEDOUT, "timed out"),
    "HttpResponseTimeout": (TimeoutError, errno.ETIMEDOUT, "timed out"),
    "ConnectionTerminated": (ConnectionResetError, errno.ECONNRESET, CUT),
    "HttpResponseIncomplete": (ConnectionResetError, errno.ECONNRESET, CUT),
    "TlsCertificateError": (SSLCertVerificationError, 1, "certificate verify failed"),
    "TlsProtocolError": (SSLError, 1, "TLS handshake failed"),
    "TlsAlertReceived": (SSLError, 1, "the server sent a TLS alert"),
}


def from_code(code: Any) -> OSError:
    name = type(code).__name__.removeprefix("ErrorCode_")
    if name in ERRORS:
        kind, number, text = ERRORS[name]
        return kind(number, text)

    detail = getattr(code, "value", None)
    return OSError(errno.EIO, name if detail is None else f"{name}: {detail}")


def from_stream(failure: Any) -> OSError:
    with failure.value as error:
        code = types.http_error_code(error)
        return from_code(code) if code else OSError(errno.EIO, error.to_debug_string())


def run(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a method of an exchange that waits with `block`."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return cast(T, stop.value)
    raise AssertionError("a blocking exchange never suspends")


def create_request(
    method: str, scheme: str, authority: str, target: str, headers: Iterable[tuple[bytes, bytes]]
) -> Any:
    fields = types.Fields()
    for name, value in headers:
        if name.lower() == b"upgrade":
            raise OSError(errno.ENOTSUP, "the sandbox cannot upgrade a connection")
        try:
            fields.append(name.decode("latin-1"), value)
        except Err as error:
            # The node owns the connection, and sets headers such as `Host` itself.
            if not isinstance(error.value, types.HeaderError_Forbidden):
                raise OSError(errno.EINVAL, f"invalid header {name!r}") from None
    if sender := origin():
        fields.append("quorate-origin", sender)

    request = types.OutgoingRequest(fields)
    try:
        request.set_method(types.Method_Other(method))
        request.set_scheme(types.Scheme_Https() if scheme == "https" else types.Scheme_Http())
        request.set_authority(authority)
        request.set_path_with_query(target)
    except Err:
        raise OSError(errno.EINVAL, "the method or URL is invalid or too long") from None
    return request


class Exchange:
    def __init__(self, request: Any, connect_timeout: float | None, wait: Wait) -> None:
        self._wait = wait
        self._resources = ExitStack()
        # Dropping a body before its stream traps, so the garbage collector must not pick the order.
        self.close = weakref.finalize(self, self._resources.close)
        self._response: Any = None
        self._input: Any = None
        self._failure: OSError | None = None

        options = types.RequestOptions()
        if connect_timeout is not None:
            options.set_connect_timeout(nanoseconds(connect_timeout))
        self._body = self._own(request.body())
        self._output = self._own(self._body.write())
        try:
            self._future = self._own(handler.handle(request, options))
        except Err as error:
            raise from_code(error.value) from None

    def _own(self, resource: Any) -> Any:
        self._resources.callback(drop, resource)
        return resource

    def _check_open(self) -> None:
        # WASI reports a failure once, and then the end of the stream.
        if not self.close.alive:
            raise self._failure or OSError(errno.EBADF, "the response is closed")

    def _fail(self, failure: OSError) -> OSError:
        self._failure = failure
        self.close()
        return failure

    async def write(self, data: bytes | memoryview, timeout: float | None) -> None:
        rest = memoryview(data).cast("B")
        try:
            while rest:
                self._poll_response()
                if capacity := self._output.check_write():
                    self._output.write(bytes(rest[:capacity]))
                    rest = rest[capacity:]
                else:
                    await self._wait(self._output, timeout)
        except Err as error:
            if not isinstance(error.value, streams.StreamError_Closed):
                raise self._fail(from_stream(error.value)) from None

        if rest:
            # The request has failed, or the server has answered without reading all of it.
            await self._await_response(timeout)

    def finish(self) -> None:
        """Ends the request's body."""
        self._check_open()
        drop(self._output)
        try:
            types.OutgoingBody.finish(self._body, None)
        except Err:
            if self._response is None:
                problem = "the request's body does not match its Content-Length"
                raise self._fail(OSError(errno.EINVAL, problem)) from None

    def _poll_response(self) -> bool:
        """Returns whether the response has arrived, and raises if the request has failed."""
        self._check_open()
        if self._response is None and (result := self._future.get()):
            if isinstance(result.value, Err):
                raise self._fail(from_code(result.value.value))
            self._response = self._own(result.value.value)
        return self._response is not None

    async def _await_response(self, timeout: float | None) -> None:
        while not self._poll_response():
            await self._wait(self._future, timeout)

    async def head(self, timeout: float | None) -> tuple[int, list[tuple[bytes, bytes]]]:
        """Returns the response's status and headers."""
        await self._await_response(timeout)

        with self._response.headers() as fields:
            headers = [(name.encode(), value) for name, value in fields.entries()]
        self._input = self._own(self._own(self._response.consume()).stream())
        return self._response.status(), headers

    async def read(self, timeout: float | None) -> bytes:
        """Returns the next part of the response's body, which is empty only at its end."""
        while True:
            self._check_open()
            try:
                data: bytes = self._input.read(CHUNK_BYTES)
            except Err as error:
                if isinstance(error.value, streams.StreamError_Closed):
                    return b""
                raise self._fail(from_stream(error.value)) from None
            if data:
                return data
            await self._wait(self._input, timeout)
