"""The resolver and the servers of the outer namespace. They run until the tests end."""

import ipaddress
import socket
import ssl
import struct
import subprocess
import threading
from collections.abc import Callable
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

from network import PUBLIC

TYPE_A = 1
TYPE_AAAA = 28


def in_background(work: Callable[..., object], *arguments: object) -> None:
    threading.Thread(target=work, args=arguments, daemon=True).start()


def local_address(connection: socket.socket) -> str:
    return str(connection.getsockname()[0]).removeprefix("::ffff:")


class Resolver:
    def __init__(self) -> None:
        self.questions: list[str] = []
        self._answers: dict[str, list[list[str]]] = {}
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.bind((PUBLIC, 53))
        in_background(self._serve)

    def answer(self, name: str, *answers: list[str]) -> None:
        """Gives one answer to each question for the name's IPv4 addresses, and repeats the last."""
        self._answers[name] = list(answers)

    def _serve(self) -> None:
        while True:
            query, client = self._socket.recvfrom(512)
            self._socket.sendto(self._reply(query), client)

    def _reply(self, query: bytes) -> bytes:
        labels = []
        at = 12
        while length := query[at]:
            labels.append(query[at + 1 : at + 1 + length].decode())
            at += 1 + length
        name = ".".join(labels).lower()
        (kind,) = struct.unpack_from(">H", query, at + 1)
        self.questions.append(name)

        answers = self._answers.get(name, [[]])
        addresses = answers.pop(0) if kind == TYPE_A and len(answers) > 1 else answers[0]
        records = []
        for address in map(ipaddress.ip_address, addresses):
            if kind == (TYPE_A if address.version == 4 else TYPE_AAAA):
                head = struct.pack(">HHHIH", 0xC00C, kind, 1, 0, len(address.packed))
                records.append(head + address.packed)

        flags = 0x8180 if name in self._answers else 0x8183
        header = query[:2] + struct.pack(">HHHHH", flags, 1, len(records), 0, 0)
        return header + query[12 : at + 5] + b"".join(records)


class Listener:
    """Accepts connections at a port of every address, and records the address of each."""

    def __init__(self, port: int, serve: Callable[[socket.socket], object]) -> None:
        self.reached: list[str] = []
        self.open: set[socket.socket] = set()
        self.tls: ssl.SSLContext | None = None
        self._serve = serve
        self._socket = socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)
        in_background(self._accept)

    def _accept(self) -> None:
        while True:
            connection, _client = self._socket.accept()
            self.reached.append(local_address(connection))
            self.open.add(connection)
            in_background(self._handle, connection)

    def _handle(self, plain: socket.socket) -> None:
        with plain, suppress(OSError):
            connection = self.tls.wrap_socket(plain, server_side=True) if self.tls else plain
            with connection:
                self._serve(connection)
        self.open.remove(plain)


class Page(BaseHTTPRequestHandler):
    """Answers with its address. `?to=URL` redirects, and `?keep=1` keeps the connection."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        query = parse_qs(urlsplit(self.path).query)
        body = local_address(self.connection)
        if "proxy-authorization" in self.headers:
            body += " with the proxy's password"

        self.send_response(302 if "to" in query else 200)
        for target in query.get("to", []):
            self.send_header("location", target)
        if "keep" not in query:
            self.send_header("connection", "close")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, format: str, *args: object) -> None:
        pass


def web(connection: socket.socket) -> None:
    Page(connection, ("", 0), None)  # type: ignore[arg-type]


def greet(connection: socket.socket) -> None:
    """Sends its address, and waits for the client to close."""
    connection.sendall(local_address(connection).encode())
    connection.recv(1)


class Proxy:
    """A forward proxy that knows only CONNECT."""

    def __init__(self, port: int) -> None:
        self.requests: list[str] = []
        Listener(port, self._serve)

    def _serve(self, client: socket.socket) -> None:
        head = b""
        while not head.endswith(b"\r\n\r\n") and (byte := client.recv(1)):
            head += byte
        method, target, _rest = head.decode().split(" ", 2)
        self.requests.append(f"{method} {target}")
        if method != "CONNECT":
            return

        host, port = target.rsplit(":", 1)
        with socket.create_connection((host.strip("[]"), int(port))) as server:
            client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            in_background(copy, client, server)
            copy(server, client)
            client.shutdown(socket.SHUT_RDWR)


def copy(source: socket.socket, sink: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65536):
            sink.sendall(data)


class Certificate:
    """A certificate as OpenSSL's commands make it, which is self-signed without an issuer."""

    def __init__(
        self, stem: Path, name: str, issuer: "Certificate | None" = None, extensions: str = ""
    ) -> None:
        self.file = stem.with_suffix(".pem")
        self.key = stem.with_suffix(".key")

        request = f"req -new -newkey rsa:2048 -nodes -subj /CN={name} -keyout {self.key}"
        if issuer is None:
            openssl(f"{request} -x509 -out {self.file}")
            return

        signing = f"x509 -req -CA {issuer.file} -CAkey {issuer.key} -set_serial 1 -out {self.file}"
        if extensions:
            stem.write_text(extensions)
            signing += f" -extfile {stem}"
        openssl(signing, openssl(request))

    @property
    def pem(self) -> str:
        return self.file.read_text()

    @property
    def is_version_1(self) -> bool:
        return "Version: 1" in openssl(f"x509 -text -in {self.file}")

    def context(self, newest: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.maximum_version = newest
        context.load_cert_chain(self.file, self.key)
        return context


def openssl(line: str, input: str = "") -> str:
    command = ["openssl", *line.split()]
    return subprocess.run(command, input=input, capture_output=True, text=True, check=True).stdout
