"""Serves the Python and Go clients in plain text, and with each PEM file among the arguments.

Prints the ports.
"""

import gzip
import ssl
import sys
import threading
import zlib
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

barriers: dict[str, threading.Barrier] = {}


def meet(name: str, parties: int = 2) -> None:
    """Waits for other requests, which proves that they overlap without measuring time."""
    barriers.setdefault(name, threading.Barrier(parties)).wait(60)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def start(self, status: int, headers: dict[str, str]) -> None:
        self.send_response_only(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()

    def reply(self, body: bytes, status: int = 200, headers: dict[str, str] | None = None) -> None:
        self.start(status, {"Content-Length": str(len(body)), **(headers or {})})
        self.wfile.write(body)

    def first_chunk(self) -> None:
        self.start(200, {"Transfer-Encoding": "chunked"})
        self.wfile.write(b"4\r\none\n\r\n")

    def parts(self) -> Iterator[bytes]:
        if length := self.headers["Content-Length"]:
            yield self.rfile.read(int(length))
            return
        while size := int(self.rfile.readline(), 16):
            yield self.rfile.read(size + 2)[:-2]
        self.rfile.readline()

    def do_POST(self) -> None:
        parts = self.parts()
        body = next(parts, b"")
        if self.path == "/lockstep":
            meet("2")
        body += b"".join(parts)
        framing = self.headers["Content-Length"] or "chunked"
        self.reply(f"{framing} {zlib.crc32(body):08x}".encode())

    def do_GET(self) -> None:
        match self.path.split("/")[1:]:
            case ["hello"]:
                self.reply(f"hello {self.headers['X-Name']}".encode())
            case ["moved"]:
                self.reply(b"", 302, {"Location": "/hello"})
            case ["empty"]:
                self.start(204, {})
            case ["gzip"]:
                self.reply(gzip.compress(b"unzipped"), 200, {"Content-Encoding": "gzip"})
            case ["meet", parties]:
                meet(parties, int(parties))
                self.reply(b"met")
            case ["lockstep"]:
                self.first_chunk()
                meet("2")
                self.wfile.write(b"4\r\ntwo\n\r\n0\r\n\r\n")
            case ["mebibytes", count]:
                self.start(200, {"Content-Length": str(int(count) << 20)})
                self.wfile.writelines([bytes(1 << 20)] * int(count))
            case ["cut-length"]:
                self.start(200, {"Content-Length": "9"})
                self.wfile.write(b"half")
                self.close_connection = True
            case ["cut-chunks"]:
                self.first_chunk()
                self.close_connection = True
            case ["stalled"]:
                self.first_chunk()
            case ["silent"]:
                pass
            case _:
                self.reply(b"missing", 404)

    def handle(self) -> None:
        # Clients hang up on purpose.
        with suppress(OSError):
            super().handle()


class Server(ThreadingHTTPServer):
    request_queue_size = 256


def serve(pem: str | None) -> int:
    server = Server(("127.0.0.1", 0), Handler)
    if pem:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(pem)
        server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port


print(*(serve(pem) for pem in [None, *sys.argv[1:]]), flush=True)
threading.Event().wait()
