"""Uses of the standard library, each of which must answer in the sandbox as it does in CPython.

Run as a program, this prints every answer.
"""

import asyncio
import errno
import json
import os
import select
import selectors
import socket
import ssl
import struct
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from settings import CA, CLOSED, HOST, PASSWORD, POSTGRES, REDIS, REDIS_TLS, trusting

LOGIN = f"AUTH {PASSWORD}\r\n".encode()
# PostgreSQL answers this with `S`, and then expects a handshake.
TLS_REQUEST = struct.pack("!ii", 8, 80877103)
WAIT = 60

CASES: dict[str, Callable[[], Any]] = {}


def case(function: Callable[[], Any]) -> Callable[[], Any]:
    CASES[function.__name__] = function
    return function


def answer(name: str) -> str:
    result = CASES[name]()
    return repr(asyncio.run(result) if asyncio.iscoroutine(result) else result)


def failure(function: Callable[..., object], *args: object) -> object:
    """The exception's class, and the name of its number, since WASI has other numbers."""
    try:
        return function(*args)
    except ssl.SSLError as error:
        return type(error).__name__, error.errno, "hostname mismatch" in str(error).lower()
    except (OSError, ValueError, TypeError, OverflowError) as error:
        name = errno.errorcode.get(getattr(error, "errno", None) or 0)
        # WASI has one number for these two.
        return type(error).__name__, "EPIPE" if name == "ESHUTDOWN" else name


def secured(context: ssl.SSLContext, name: str | None = HOST) -> ssl.SSLSocket:
    return context.wrap_socket(socket.create_connection(REDIS_TLS), server_hostname=name)


def login(sock: socket.socket) -> bytes:
    with sock:
        sock.sendall(LOGIN)
        return sock.recv(100)


def command(*words: bytes) -> bytes:
    parts = (b"$%d\r\n%s\r\n" % (len(word), word) for word in words)
    return b"*%d\r\n" % len(words) + b"".join(parts)


@case
def sending_and_receiving() -> object:
    with socket.create_connection(REDIS) as sock:
        sent = sock.send(bytearray(LOGIN))
        first = sock.recv(2), sock.recv(0), sock.recv(3, socket.MSG_WAITALL)
        sock.sendall(memoryview(b"ECHO hi\r\n"))
        buffer = bytearray(16)
        return sent, first, sock.recv_into(buffer), buffer, sock.getpeername()


@case
def files() -> object:
    value = os.urandom(1 << 20)
    with socket.create_connection(REDIS) as sock:
        file = sock.makefile("rwb")

    # The file keeps the socket open.
    with file:
        file.write(LOGIN + command(b"ECHO", value))
        file.flush()
        return file.readline(), file.readline(), file.read(len(value)) == value


@case
def options() -> object:
    with socket.socket() as sock:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.settimeout(2)
        return (
            sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY),
            sock.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE) == socket.SOCK_STREAM,
            (sock.family.name, sock.type.name, sock.gettimeout(), sock.getblocking()),
            sock.getsockname(),
            failure(sock.settimeout, -1),
        )


@case
def addresses() -> object:
    def lookup(host: str, port: Any) -> object:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        return [(family.name, address) for family, _, _, _, address in found]

    return lookup("127.0.0.1", "80"), lookup("::1", 5432), socket.gethostbyname("127.0.0.1")


@case
def wrong_states() -> object:
    sock = socket.socket()
    before = [failure(sock.recv, 1), failure(sock.getpeername), failure(sock.connect, "x")]
    before += [failure(sock.connect, (HOST, 70_000)), failure(sock.shutdown, socket.SHUT_RDWR)]

    sock.connect(REDIS)
    during = [failure(sock.connect, REDIS), failure(sock.recv, -1), failure(sock.send, "text")]
    sock.close()
    return before, during, failure(sock.recv, 1), sock.fileno()


@case
def refused_connection() -> object:
    with socket.socket() as sock:
        number = sock.connect_ex(CLOSED)
    return errno.errorcode[number], failure(socket.create_connection, CLOSED)


@case
def timeouts() -> object:
    with socket.create_connection(REDIS) as sock:
        sock.settimeout(0.05)
        timed_out = failure(sock.recv, 1)
        sock.setblocking(False)
        would_block = failure(sock.recv, 1)
        sock.settimeout(WAIT)
        return timed_out, would_block, login(sock)


@case
def ends_of_streams() -> object:
    with socket.create_connection(REDIS) as sock:
        sock.sendall(b"QUIT\r\n")
        ended = sock.makefile("rb").read(), sock.recv(1)

    with socket.create_connection(REDIS) as sock:
        sock.shutdown(socket.SHUT_WR)
        return ended, sock.recv(1), failure(sock.send, b"x")


@case
def selecting() -> object:
    with socket.create_connection(REDIS) as idle, socket.create_connection(REDIS) as asked:
        both = [idle, asked]
        silent = select.select(both, [], both, 0.05), len(select.select([], both, [], 0)[1])
        asked.sendall(LOGIN)

        poll = select.poll()
        selector = selectors.DefaultSelector()
        for sock in both:
            poll.register(sock, select.POLLIN)
            selector.register(sock, selectors.EVENT_READ, sock is asked)
        return (
            silent,
            select.select(both, [], [], WAIT)[0] == [asked],
            poll.poll() == [(asked.fileno(), select.POLLIN)],
            [(key.data, events) for key, events in selector.select()],
        )


@case
def connecting_without_blocking() -> object:
    outcomes = []
    for address in (REDIS, CLOSED):
        with socket.socket() as sock:
            sock.setblocking(False)
            begun = sock.connect_ex(address)
            select.select([], [sock], [], WAIT)
            number = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            outcomes.append((errno.errorcode[begun], errno.errorcode.get(number)))
    return outcomes


@case
def tls_session() -> object:
    with secured(trusting()) as sock:
        session = sock.version(), len(sock.cipher() or ()), sock.selected_alpn_protocol()
        certificate = sorted((sock.getpeercert() or {}).items()), sock.getpeercert(True)
        return session, certificate, sock.server_hostname, login(sock)


@case
def tls_before_connecting() -> object:
    sock = trusting().wrap_socket(socket.socket(), server_hostname=HOST)
    sock.connect(REDIS_TLS)
    return login(sock)


@case
def tls_without_blocking() -> object:
    plain = socket.create_connection(REDIS_TLS)
    plain.setblocking(False)
    sock = trusting().wrap_socket(plain, server_hostname=HOST, do_handshake_on_connect=False)
    while True:
        try:
            sock.do_handshake()
            break
        except ssl.SSLWantReadError:
            select.select([sock], [], [], WAIT)
        except ssl.SSLWantWriteError:
            select.select([], [sock], [], WAIT)

    would_block = failure(sock.recv, 1)
    sock.settimeout(0.05)
    timed_out = failure(sock.recv, 1)
    sock.settimeout(WAIT)
    return would_block, timed_out, login(sock)


@case
def verification() -> object:
    any_name = trusting()
    any_name.check_hostname = False
    any_chain = ssl._create_unverified_context()

    with secured(any_chain, None) as sock:
        unverified = sock.getpeercert()
    return (
        failure(secured, ssl.create_default_context()),
        failure(secured, trusting(os.environ["STRANGER_PEM"])),
        failure(secured, trusting(), "other.test"),
        failure(secured, trusting(), None),
        failure(setattr, trusting(), "verify_mode", ssl.CERT_NONE),
        login(secured(any_name, "other.test")),
        unverified,
    )


@case
def authorities() -> object:
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "ca.pem").write_text(CA)
        from_file = ssl.create_default_context(cafile=Path(folder, "ca.pem"))
    from_der = ssl.create_default_context(cadata=ssl.PEM_cert_to_DER_cert(CA))

    [described] = from_der.get_ca_certs()
    return login(secured(from_file)), login(secured(from_der)), sorted(described.items())


@case
def client_certificate() -> object:
    """Redis insists on one for the length of this case."""
    context = trusting()
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "client.pem").write_text(os.environ["CLIENT_PEM"])
        Path(folder, "client.key").write_text(os.environ["CLIENT_KEY"])
        context.load_cert_chain(Path(folder, "client.pem"), Path(folder, "client.key"))

    def is_admitted(context: ssl.SSLContext) -> bool:
        return failure(lambda: login(secured(context))) == b"+OK\r\n"

    with socket.create_connection(REDIS) as sock, sock.makefile("rb") as replies:
        sock.sendall(LOGIN + b"CONFIG SET tls-auth-clients yes\r\n")
        configured = replies.readline(), replies.readline()
        try:
            return configured, is_admitted(context), is_admitted(trusting())
        finally:
            sock.sendall(b"CONFIG SET tls-auth-clients optional\r\n")
            replies.readline()


async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> object:
    value = os.urandom(4 << 20)
    writer.writelines([LOGIN, command(b"ECHO", value), b"QUIT\r\n"])
    await writer.drain()

    lines = await reader.readline(), await reader.readline()
    is_equal = await reader.readexactly(len(value)) == value
    extra = writer.get_extra_info("peername"), writer.can_write_eof()
    rest = await reader.read()
    writer.close()
    await writer.wait_closed()
    return lines, is_equal, extra, rest


@case
async def streams() -> object:
    return await echo(*await asyncio.open_connection(*REDIS))


@case
async def streams_with_tls() -> object:
    reader, writer = await asyncio.open_connection(*REDIS_TLS, ssl=trusting())
    subject = writer.get_extra_info("peercert")["subject"]
    return subject, writer.get_extra_info("ssl_object").version(), await echo(reader, writer)


@case
async def starting_tls() -> object:
    reader, writer = await asyncio.open_connection(*POSTGRES)
    writer.write(TLS_REQUEST)
    consent = await reader.readexactly(1)
    await writer.start_tls(trusting(), server_hostname=HOST)

    # The server asks any user for a password.
    startup = struct.pack("!i", 3 << 16) + b"user\0nobody\0\0"
    writer.write(struct.pack("!i", 4 + len(startup)) + startup)
    request = await reader.readuntil(b"SCRAM-SHA-256-PLUS")
    writer.close()
    return consent, writer.get_extra_info("ssl_object").version(), request


@case
async def protocols() -> object:
    loop = asyncio.get_running_loop()
    events: list[object] = []
    lost = loop.create_future()

    class Recorder(asyncio.Protocol):
        def connection_made(self, transport: Any) -> None:
            transport.write(b"QUIT\r\n")

        def data_received(self, data: bytes) -> None:
            events.append(data)

        def eof_received(self) -> None:
            events.append("eof")

        def connection_lost(self, error: Exception | None) -> None:
            lost.set_result(error)

    await loop.create_connection(Recorder, *REDIS)
    return await lost, events


@case
async def socket_methods_of_the_loop() -> object:
    loop = asyncio.get_running_loop()
    with socket.socket() as sock:
        sock.setblocking(False)
        await loop.sock_connect(sock, REDIS)
        await loop.sock_sendall(sock, LOGIN)
        return await loop.sock_recv(sock, 100)


@case
async def failures_of_streams() -> object:
    reader, writer = await asyncio.open_connection(*REDIS)
    attempts = [
        asyncio.wait_for(reader.read(1), 0.05),
        asyncio.open_connection("127.0.0.1", CLOSED[1]),
        asyncio.open_connection(*REDIS_TLS, ssl=True),
        asyncio.open_connection("127.0.0.1", REDIS_TLS[1], ssl=trusting()),
    ]
    errors = await asyncio.gather(*attempts, return_exceptions=True)

    writer.write(LOGIN)
    line = await reader.readline()
    writer.close()
    return [type(error).__name__ for error in errors], line


if __name__ == "__main__":
    print(json.dumps({name: answer(name) for name in CASES}))
