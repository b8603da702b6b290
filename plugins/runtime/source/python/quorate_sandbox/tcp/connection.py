"""A connection that the node holds, with the errors of a system's socket. Nothing here waits."""

import errno
import ipaddress
import itertools
import os
import socket
from typing import Any, NoReturn

from componentize_py_types import Err
from wit_world.imports import runtime_monotonic_clock, tcp

from quorate_runtime.tls import SSL_ERROR_SSL, SSLCertVerificationError, SSLError

# The most that the node takes or gives in one call.
CHUNK_BYTES = 64 << 10

# `OSError` picks its subclass by the number.
_ERRORS: dict[Any, tuple[type[OSError], int]] = {
    tcp.FailureKind.DENIED: (OSError, errno.EACCES),
    tcp.FailureKind.TOO_MANY: (OSError, errno.EMFILE),
    tcp.FailureKind.INVALID: (OSError, errno.EINVAL),
    tcp.FailureKind.UNKNOWN_HOST: (socket.gaierror, socket.EAI_NONAME),
    tcp.FailureKind.UNREACHABLE: (OSError, errno.EHOSTUNREACH),
    tcp.FailureKind.REFUSED: (OSError, errno.ECONNREFUSED),
    tcp.FailureKind.TIMED_OUT: (OSError, errno.ETIMEDOUT),
    tcp.FailureKind.RESET: (OSError, errno.ECONNRESET),
    tcp.FailureKind.CERTIFICATE: (SSLCertVerificationError, SSL_ERROR_SSL),
    tcp.FailureKind.TLS: (SSLError, SSL_ERROR_SSL),
}
# OpenSSL's codes for the causes that the node states in OpenSSL's words.
_VERIFY_CODES = {
    "certificate is not yet valid": 9,
    "certificate has expired": 10,
    "self-signed certificate in certificate chain": 19,
    "self-signed certificate": 18,
    "unable to get local issuer certificate": 20,
    "hostname mismatch": 62,
}

_ABANDONED = "the sandbox closed this connection when it ended a call that was waiting for it"

# These are above every descriptor of the C library, and are never used twice.
_numbers = itertools.count(1 << 20)
# The open connections by descriptor. The node limits how many of them are connected.
descriptors: dict[int, "Connection"] = {}


def system_error(number: int) -> OSError:
    return OSError(number, os.strerror(number))


def refuse(what: str) -> NoReturn:
    raise PermissionError(errno.EACCES, f"the sandbox {what}")


def _translated(failure: Any) -> OSError:
    kind, number = _ERRORS[failure.kind]
    if kind is not SSLCertVerificationError:
        return kind(number, failure.message)

    cause = failure.message.removeprefix("certificate verify failed: ")
    codes = (code for start, code in _VERIFY_CODES.items() if cause.startswith(start))
    error = kind(number, f"[SSL: CERTIFICATE_VERIFY_FAILED] {failure.message}")
    vars(error).update(
        reason="CERTIFICATE_VERIFY_FAILED", verify_message=cause, verify_code=next(codes, 1)
    )
    return error


def socket_address(host: str, port: int) -> tuple[Any, ...]:
    is_v6 = ipaddress.ip_address(host).version == 6
    return (host, port, 0, 0) if is_v6 else (host, port)


class Connection:
    """What a descriptor refers to. It exists before the program connects it."""

    def __init__(self) -> None:
        self.descriptor = next(_numbers)
        descriptors[self.descriptor] = self
        self.options: dict[tuple[int, int], int | bytes] = {}
        # The node's record of both ends, once the connection is established.
        self.peer: Any = None

        self._handle: Any = None
        # Each is created on first use, and dropped with its last reference.
        self._readable: Any = None
        self._writable: Any = None

        self._has_begun = False
        self._is_read_shut = False
        self._is_write_shut = False
        # The arguments of the `OSError` for each use while there is no handle.
        self._absence = (errno.ENOTCONN, os.strerror(errno.ENOTCONN))

    def connect(self, host: str, port: int) -> None:
        if self._has_begun:
            raise system_error(errno.EISCONN if self.is_established() else errno.EALREADY)

        self._handle = tcp.Connection(host, port)
        self._has_begun = True
        self._readable = self._writable = None

    def start_tls(self, options: Any) -> None:
        try:
            self._node().start_tls(options)
        except Err as error:
            raise _translated(error.value) from None

    def is_established(self) -> bool:
        """Is false while the node connects or shakes hands, and raises if that has failed."""
        try:
            peer = self._node().established()
        except Err as error:
            if self.peer is None:
                # The socket may be connected again, and no longer counts against the limit.
                self._release()
                self._has_begun = False
            raise _translated(error.value) from None

        self.peer = peer or self.peer
        return peer is not None

    def take_error(self) -> int:
        """The value of `SO_ERROR`."""
        try:
            if self._handle:
                self.is_established()
        except OSError as error:
            return error.errno or errno.EIO
        return 0

    def ends(self) -> Any:
        """Returns `peer`, or raises if there is none."""
        if self.peer is None and not self.is_established():
            raise system_error(errno.ENOTCONN)
        return self.peer

    def read(self, length: int) -> bytes | None:
        """Returns None if no byte has arrived."""
        if self._is_read_shut or not length:
            return b""

        try:
            data: bytes | None = self._node().read(min(length, CHUNK_BYTES))
        except Err as error:
            raise _translated(error.value) from None
        return data

    def write(self, data: Any) -> int | None:
        """Returns the number of bytes taken, or None if the node's buffer is full."""
        if self._is_write_shut:
            raise system_error(errno.EPIPE)
        if type(data) is not bytes or len(data) > CHUNK_BYTES:
            data = bytes(memoryview(data).cast("B")[:CHUNK_BYTES])

        try:
            count: int = self._node().write(data)
        except Err as error:
            raise _translated(error.value) from None
        return None if data and not count else count

    def readable(self) -> Any:
        """A pollable that is ready when `read` would return something, or raise."""
        if self._readable is None:
            is_open = self._handle and not self._is_read_shut
            self._readable = self._handle.subscribe_read() if is_open else _always_ready()
        return self._readable

    def writable(self) -> Any:
        """Likewise for `write`, and for the outcome of connecting or of a handshake."""
        if self._writable is None:
            self._writable = self._handle.subscribe_write() if self._handle else _always_ready()
        return self._writable

    def shutdown(self, *, reading: bool, writing: bool) -> None:
        self.ends()
        if reading:
            self._is_read_shut = True
            self._readable = None
        if writing and not self._is_write_shut:
            self._node().shutdown()
            self._is_write_shut = True

        if self._is_read_shut and self._is_write_shut:
            # This also ends the waits of other threads and tasks.
            self._release()

    def abandon(self) -> None:
        """Breaks the connection, so that nobody takes an interrupted request's answer for their own."""
        self._release()
        self._absence = (errno.ECONNABORTED, _ABANDONED)

    def close(self) -> None:
        descriptors.pop(self.descriptor, None)
        self._release()
        self._absence = (errno.EBADF, os.strerror(errno.EBADF))

    def _node(self) -> Any:
        if self._handle is None:
            raise OSError(*self._absence)
        return self._handle

    def _release(self) -> None:
        """The pollables stay ready from now on."""
        handle, self._handle = self._handle, None
        if handle:
            handle.__exit__(None, None, None)


def _always_ready() -> Any:
    return runtime_monotonic_clock.subscribe_duration(0)
