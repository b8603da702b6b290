"""Connects hosted handlers, which have no sockets, to their trials.

A hosted test worker finds its settings in the variable `CONFORMANCE_SETTINGS`. There, `control` is a
URL, and `token` is for the clients that it points at a proxy. Each handler chooses a unique KEY:

| Request              | Body              | Response                                            |
|----------------------|-------------------|-----------------------------------------------------|
| `POST {control}/KEY` | the job's facts   | the trial's lines. The handler closes it as it ends. |
| `PUT {control}/KEY`  | one answer        | 204                                                 |
"""

import select
import socket
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Bridge(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", port), _Request)
        # The control port of each namespace, and the connection of each running handler's path.
        self.trials: dict[str, int] = {}
        self.handlers: dict[str, socket.socket] = {}

    def url_for(self, namespace: str, control_port: int) -> str:
        self.trials[namespace] = control_port
        return f"http://127.0.0.1:{self.server_port}/{namespace}"


class _Request(BaseHTTPRequestHandler):
    server: Bridge
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self) -> None:
        self.close_connection = True
        port = self.server.trials[self.path.split("/")[1]]
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)) as trial:
            trial.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.server.handlers[self.path] = trial
            try:
                trial.sendall(self._line())
                self._relay(trial)
            finally:
                del self.server.handlers[self.path]

    def do_PUT(self) -> None:
        line = self._line()
        # The trial may be over.
        with suppress(KeyError, OSError):
            self.server.handlers[self.path].sendall(line)
        self.send_response(204)
        self.end_headers()

    def _relay(self, trial: socket.socket) -> None:
        """Sends the trial's lines until either side closes."""
        self.send_response(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()

        sockets = select.poll()
        for one in (trial, self.connection):
            sockets.register(one, select.POLLIN)
        while self.connection.fileno() not in dict(sockets.poll()):
            data = trial.recv(1 << 16)
            self.wfile.write(b"%x\r\n%b\r\n" % (len(data), data))
            if not data:
                return

    def _line(self) -> bytes:
        if length := self.headers.get("Content-Length"):
            return self.rfile.read(int(length)).strip() + b"\n"

        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size + 2)[:size]
        self.rfile.readline()
        return body.strip() + b"\n"

    def log_message(self, *_arguments: object) -> None:
        pass
