"""Stands in for `_socket.socket`, from which the standard `socket.socket` derives."""

import errno
import math
import operator
import socket
import time
from typing import Any, NoReturn

from ..scheduler import scheduler
from .addresses import host_and_port
from .connection import Connection, descriptors, refuse, socket_address, system_error
from .waiting import await_any

_TYPE_FLAGS = socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC
_KNOWN_FLAGS = socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL | socket.MSG_WAITALL
# Any other option only tunes a connection. The node does that, so it is merely stored.
_REFUSED_OPTIONS = {(socket.SOL_SOCKET, name) for name in (socket.SO_RCVTIMEO, socket.SO_SNDTIMEO)}


def refuse_listening(*_args: object, **_options: object) -> NoReturn:
    refuse("cannot listen for connections, or bind a socket to an address")


def refuse_pair(*_args: object, **_options: object) -> NoReturn:
    refuse("has no socket pairs")


def refuse_duplicate(_descriptor: int) -> NoReturn:
    refuse("cannot duplicate a socket")


def close_descriptor(descriptor: int) -> None:
    _connection_of(descriptor).close()


def _connection_of(descriptor: int) -> Connection:
    if connection := descriptors.get(descriptor):
        return connection
    raise system_error(errno.EBADF)


def _check_flags(flags: int) -> None:
    if flags & ~_KNOWN_FLAGS:
        refuse("has only the flags MSG_DONTWAIT, MSG_NOSIGNAL and MSG_WAITALL on a socket")


class Socket:
    # The subclass adds `__weakref__`.
    __slots__ = ("_connection", "_family", "_proto", "_timeout")

    _connection: Connection | None
    _timeout: float | None

    def __new__(cls, *_args: object, **_options: object) -> "Socket":  # noqa: PYI034
        # A socket whose `__init__` has raised is closed.
        new = super().__new__(cls)
        new._connection = None
        return new

    def __init__(
        self, family: int = -1, type: int = -1, proto: int = -1, fileno: int | None = None
    ) -> None:
        self._family = socket.AF_INET if family == -1 else family
        self._proto = max(proto, 0)
        type = socket.SOCK_STREAM if type == -1 else type
        self._timeout = 0.0 if type & socket.SOCK_NONBLOCK else socket.getdefaulttimeout()

        if self._family not in (socket.AF_INET, socket.AF_INET6):
            refuse("has only sockets of the families AF_INET and AF_INET6")
        if type & ~_TYPE_FLAGS != socket.SOCK_STREAM or self._proto not in (0, socket.IPPROTO_TCP):
            refuse("has no UDP or raw sockets, only TCP")
        self._connection = Connection() if fileno is None else _connection_of(fileno)

    def __del__(self) -> None:
        Socket.close(self)

    @property
    def family(self) -> int:
        return int(self._family)

    @property
    def type(self) -> int:
        return int(socket.SOCK_STREAM)

    @property
    def proto(self) -> int:
        return self._proto

    def fileno(self) -> int:
        return self._connection.descriptor if self._connection else -1

    def detach(self) -> int:
        descriptor = self.fileno()
        self._connection = None
        return descriptor

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection:
            connection.close()

    def _open(self) -> Connection:
        if self._connection is None:
            raise system_error(errno.EBADF)
        return self._connection

    bind = listen = _accept = refuse_listening

    # Timeouts and options.

    @property
    def timeout(self) -> float | None:
        return self._timeout

    def gettimeout(self) -> float | None:
        return self._timeout

    def settimeout(self, timeout: float | None, /) -> None:
        if timeout is not None and not timeout >= 0:
            raise ValueError("Timeout value out of range")
        self._open()
        self._timeout = None if timeout is None else float(timeout)

    def getblocking(self) -> bool:
        return self._timeout != 0

    def setblocking(self, is_blocking: bool, /) -> None:
        self.settimeout(None if is_blocking else 0)

    def setsockopt(self, level: int, name: int, value: Any, _length: int = 0, /) -> None:
        if (level, name) in _REFUSED_OPTIONS:
            refuse("has no SO_RCVTIMEO or SO_SNDTIMEO; use `settimeout`")
        stored = int(value or 0) if isinstance(value, int | None) else bytes(memoryview(value))
        self._open().options[level, name] = stored

    def getsockopt(self, level: int, name: int, length: int = 0, /) -> int | bytes:
        connection = self._open()
        value = connection.options.get((level, name), 0)
        if (level, name) == (socket.SOL_SOCKET, socket.SO_ERROR):
            value = connection.take_error()
        elif level == socket.SOL_SOCKET:
            fixed = {
                socket.SO_DOMAIN: self._family,
                socket.SO_PROTOCOL: socket.IPPROTO_TCP,
                socket.SO_TYPE: socket.SOCK_STREAM,
            }
            value = int(fixed[name]) if name in fixed else value

        raw = value.to_bytes(4, "little", signed=True) if isinstance(value, int) else value
        return raw[:length] if length else int.from_bytes(raw[:4], "little", signed=True)

    # Connecting.

    def connect(self, address: object, /) -> None:
        connection = self._open()
        connection.connect(*host_and_port(address))
        if self._timeout == 0:
            raise system_error(errno.EINPROGRESS)
        self._await_established(connection)

    def connect_ex(self, address: object, /) -> int:
        try:
            Socket.connect(self, address)
        except socket.gaierror:
            raise
        except OSError as error:
            # Only the socket's own timeout has no number.
            return error.errno or errno.EAGAIN
        return 0

    def _await_established(self, connection: Connection) -> None:
        deadline = self._deadline()
        while not connection.is_established():
            self._await(connection, connection.writable(), deadline)

    def getpeername(self) -> tuple[Any, ...]:
        peer = self._open().ends()
        return socket_address(peer.address, peer.port)

    def getsockname(self) -> tuple[Any, ...]:
        if peer := self._open().peer:
            return socket_address(peer.local_address, peer.local_port)
        return socket_address("::" if self._family == socket.AF_INET6 else "0.0.0.0", 0)

    def shutdown(self, how: int, /) -> None:
        if how not in (socket.SHUT_RD, socket.SHUT_WR, socket.SHUT_RDWR):
            raise system_error(errno.EINVAL)
        self._open().shutdown(reading=how != socket.SHUT_WR, writing=how != socket.SHUT_RD)

    # Receiving and sending. `SSLSocket` overrides the public methods, so none calls another.

    def recv(self, length: int, flags: int = 0, /) -> bytes:
        if operator.index(length) < 0:
            raise ValueError("negative buffersize in recv")
        if not flags:
            return self._receive(length, self._deadline())

        _check_flags(flags)
        deadline = -math.inf if flags & socket.MSG_DONTWAIT else self._deadline()
        parts = [self._receive(length, deadline)]
        # As on Linux, the flag has no effect on a socket with a timeout.
        while flags & socket.MSG_WAITALL and deadline == math.inf and parts[-1]:
            length -= len(parts[-1])
            parts.append(self._receive(length, deadline))
        return b"".join(parts)

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        view = memoryview(buffer).cast("B")
        if nbytes > len(view):
            raise ValueError("buffer too small for requested bytes")

        data = Socket.recv(self, nbytes or len(view), flags)
        view[: len(data)] = data
        return len(data)

    def recvfrom(self, length: int, flags: int = 0, /) -> tuple[bytes, None]:
        return Socket.recv(self, length, flags), None

    def recvfrom_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> tuple[int, None]:
        return Socket.recv_into(self, buffer, nbytes, flags), None

    def send(self, data: Any, flags: int = 0, /) -> int:
        if flags:
            _check_flags(flags)
        return self._send(data, -math.inf if flags & socket.MSG_DONTWAIT else self._deadline())

    def sendall(self, data: Any, flags: int = 0, /) -> None:
        if flags:
            _check_flags(flags)
        deadline = -math.inf if flags & socket.MSG_DONTWAIT else self._deadline()

        count = self._send(data, deadline)
        if type(data) is bytes and count == len(data):
            return
        rest = memoryview(data).cast("B")[count:]
        while rest:
            rest = rest[self._send(rest, deadline) :]

    def sendto(self, *_args: object) -> NoReturn:
        refuse("has no UDP, and so no `sendto`")

    def _receive(self, length: int, deadline: float) -> bytes:
        connection = self._open()
        while (data := connection.read(length)) is None:
            self._await(connection, connection.readable(), deadline)
        return data

    def _send(self, data: Any, deadline: float) -> int:
        scheduler.current.use_connection()
        connection = self._open()
        while (count := connection.write(data)) is None:
            self._await(connection, connection.writable(), deadline)
        return count

    def _deadline(self) -> float:
        """It is minus infinity for a call that must not block."""
        if self._timeout is None:
            return math.inf
        return time.monotonic() + self._timeout if self._timeout else -math.inf

    @staticmethod
    def _await(connection: Connection, pollable: Any, deadline: float) -> None:
        if deadline == -math.inf:
            raise BlockingIOError(errno.EAGAIN, "Resource temporarily unavailable")
        if not await_any((connection,), [pollable], deadline):
            raise TimeoutError("timed out")
