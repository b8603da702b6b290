"""Runs asyncio's own socket transports on the node's connections."""

import asyncio
import errno
import socket
import ssl
from asyncio import constants, selector_events
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NoReturn

from quorate_runtime.event_loop import EventLoop

from .connection import Connection, descriptors, refuse, system_error

# The private parts of these classes have no types.
_SelectorLoop: Any = selector_events.BaseSelectorEventLoop
_SocketTransport: Any = vars(selector_events)["_SelectorSocketTransport"]


class _Callback:
    """A reader or a writer. The poller treats it like the loop's other watches.

    It is not among them while it is queued, so a loop that is blocked does not make the poller spin.
    """

    def __init__(self, loop: Any, handle: asyncio.Handle, subscribe: Callable[[], Any]) -> None:
        self.pollable = subscribe()
        self._loop = loop
        self._handle = handle
        self._subscribe = subscribe
        self._turn = asyncio.Handle(self._run, (), loop)
        loop.watches.add(self)

    def end(self, _is_ready: bool) -> None:
        if self in self._loop.watches:
            self._loop.watches.remove(self)
            self._loop._ready.append(self._turn)

    def cancel(self) -> None:
        self._loop.watches.discard(self)
        self._handle.cancel()
        self._turn.cancel()

    def _run(self) -> None:
        self._handle._run()
        if not self._handle.cancelled():
            self.pollable = self._subscribe()
            self._loop.watches.add(self)


class _Transport(_SocketTransport):
    """The node encrypts, so TLS needs no further transport on top of this one."""

    def can_write_eof(self) -> bool:
        return "sslcontext" not in self._extra

    def write_eof(self) -> None:
        if not self.can_write_eof():
            raise NotImplementedError("SSL doesn't support half-closes")
        super().write_eof()

    def __repr__(self) -> str:
        state = " closing" if self.is_closing() else ""
        return f"<socket transport{state} fd={self._sock_fd}>"


class SocketLoop(EventLoop, _SelectorLoop):
    """Has the methods of the standard selector loop, without its selector."""

    def __init__(self) -> None:
        self._readers: dict[int, _Callback] = {}
        self._writers: dict[int, _Callback] = {}
        super().__init__()

    def _make_self_pipe(self) -> None:
        """No other thread exists that could need to wake the loop."""

    def close(self) -> None:
        asyncio.BaseEventLoop.close(self)
        for callbacks in (self._readers, self._writers):
            while callbacks:
                callbacks.popitem()[1].cancel()

    # Readers and writers.

    def _add_reader(self, file: Any, callback: Any, *args: object) -> asyncio.Handle:
        connection = _connection_of(file)
        handle = asyncio.Handle(callback, args, self)
        self._replace(self._readers, file, handle, connection.readable)
        return handle

    def _add_writer(self, file: Any, callback: Any, *args: object) -> asyncio.Handle:
        connection = _connection_of(file)
        handle = asyncio.Handle(callback, args, self)
        self._replace(self._writers, file, handle, connection.writable)
        return handle

    def _remove_reader(self, file: Any) -> bool:
        return self._remove(self._readers, file)

    def _remove_writer(self, file: Any) -> bool:
        return self._remove(self._writers, file)

    def _replace(
        self,
        callbacks: dict[int, _Callback],
        file: Any,
        handle: asyncio.Handle,
        subscribe: Callable[[], Any],
    ) -> None:
        self._check_closed()
        self._remove(callbacks, file)

        descriptor = _descriptor_of(file)
        callbacks[descriptor] = _Callback(self, handle, subscribe)

    @staticmethod
    def _remove(callbacks: dict[int, _Callback], file: Any) -> bool:
        if callback := callbacks.pop(_descriptor_of(file), None):
            callback.cancel()
        return callback is not None

    async def _until_writable(self, sock: Any) -> None:
        descriptor = sock.fileno()
        is_writable = asyncio.Event()
        self._add_writer(descriptor, is_writable.set)
        try:
            await is_writable.wait()
        finally:
            self._remove_writer(descriptor)

    # Connecting.

    async def getaddrinfo(self, host: Any, port: Any, **options: int) -> Any:
        """It does not block here, so it needs no thread."""
        return socket.getaddrinfo(host, port, **options)

    async def sock_connect(self, sock: Any, address: Any) -> None:
        """The standard method would replace the node's message with a number."""
        if isinstance(sock, ssl.SSLSocket):
            raise TypeError("Socket cannot be of type SSLSocket")

        with suppress(BlockingIOError):
            sock.connect(address)
        while not _connection_of(sock).is_established():
            await self._until_writable(sock)

    def _make_socket_transport(
        self, sock: Any, protocol: Any, waiter: Any = None, *, extra: Any = None, server: Any = None
    ) -> _Transport:
        self._ensure_fd_no_transport(sock)
        return _Transport(self, sock, protocol, waiter, extra, server)

    async def _create_connection_transport(
        self,
        sock: Any,
        protocol_factory: Any,
        context: Any,
        server_hostname: str | None,
        server_side: bool = False,
        ssl_handshake_timeout: float | None = None,
        ssl_shutdown_timeout: float | None = None,
    ) -> tuple[_Transport, Any]:
        waiter = self.create_future()
        extra = None
        try:
            sock.setblocking(False)
            if context is True:
                context = ssl.create_default_context()
                context.check_hostname = bool(server_hostname)
            if context:
                peer = (server_side, server_hostname)
                extra = await self._handshake(sock, context, *peer, ssl_handshake_timeout)

            protocol = protocol_factory()
            transport = self._make_socket_transport(sock, protocol, waiter, extra=extra)
        except BaseException:
            sock.close()
            raise

        try:
            await waiter
        except BaseException:
            transport.close()
            raise
        return transport, protocol

    async def start_tls(
        self,
        transport: Any,
        protocol: Any,
        sslcontext: ssl.SSLContext,
        *,
        server_side: bool = False,
        server_hostname: str | None = None,
        ssl_handshake_timeout: float | None = None,
        ssl_shutdown_timeout: float | None = None,
    ) -> Any:
        if not isinstance(sslcontext, ssl.SSLContext):
            raise TypeError(f"sslcontext is expected to be an ssl.SSLContext, got {sslcontext!r}")
        if not isinstance(transport, _Transport):
            raise TypeError(f"transport {transport!r} is not supported by start_tls()")
        if transport.get_extra_info("sslcontext"):
            refuse("cannot run TLS inside TLS")
        if transport.is_closing():
            raise ConnectionResetError(errno.ECONNRESET, "the connection is closed")

        transport.pause_reading()
        try:
            # The bytes that were written before this call must leave in the clear.
            await transport._make_empty_waiter()
            transport._empty_waiter = None

            peer = (server_side, server_hostname)
            extra = await self._handshake(transport._sock, sslcontext, *peer, ssl_handshake_timeout)
        except BaseException:
            transport.abort()
            raise

        transport._extra.update(extra)
        transport.set_protocol(protocol)
        transport.resume_reading()
        return transport

    async def _handshake(
        self, sock: Any, context: Any, is_server: bool, hostname: str | None, timeout: float | None
    ) -> dict[str, object]:
        """Returns the transport's extra information."""
        session = context._wrap_socket(sock, is_server, context._encode_hostname(hostname or None))
        timeout = timeout or constants.SSL_HANDSHAKE_TIMEOUT

        try:
            async with asyncio.timeout(timeout):
                while not _has_shaken_hands(session):
                    await self._until_writable(sock)
        except TimeoutError:
            problem = f"SSL handshake is taking longer than {timeout} seconds"
            raise ConnectionAbortedError(f"{problem}: aborting the connection") from None

        ssl_object = object.__new__(context.sslobject_class)
        ssl_object._sslobj = session
        return {
            "cipher": session.cipher(),
            "compression": None,
            "peercert": session.getpeercert(),
            "ssl_object": ssl_object,
            "sslcontext": context,
        }

    # What the sandbox lacks.

    async def create_server(self, *_args: object, **_options: object) -> NoReturn:
        refuse("cannot listen for connections")

    async def create_datagram_endpoint(self, *_args: object, **_options: object) -> NoReturn:
        refuse("has no UDP or raw sockets, only TCP")

    async def create_unix_connection(self, *_args: object, **_options: object) -> NoReturn:
        refuse("has no Unix sockets")

    create_unix_server = create_unix_connection


def _has_shaken_hands(session: Any) -> bool:
    try:
        session.do_handshake()
    except ssl.SSLWantWriteError:
        return False
    return True


def _descriptor_of(file: Any) -> int:
    descriptor: int = file if isinstance(file, int) else file.fileno()
    return descriptor


def _connection_of(file: Any) -> Connection:
    descriptor = _descriptor_of(file)
    if connection := descriptors.get(descriptor):
        return connection
    if descriptor < 0:
        raise system_error(errno.EBADF)
    refuse("can watch only open sockets in an event loop")
