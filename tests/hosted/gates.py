"""A server that holds each request until the test opens its gate.

A worker requests `/GATE/INSTANCE`, so the test also learns how often a step has run, and where.
"""

import threading
from collections import defaultdict
from contextlib import suppress
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from hosting import TIMEOUT


class Gates(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Visit)
        self.host = f"127.0.0.1:{self.server_port}"
        self._changed = threading.Condition()
        self._visitors: dict[str, list[str]] = defaultdict(list)
        self._headers: dict[str, list[Message]] = defaultdict(list)
        self._open: set[str] = set()

    def open(self, gate: str) -> None:
        with self._changed:
            self._open.add(gate)
            self._changed.notify_all()

    def visitors(self, gate: str) -> list[str]:
        """The instance of each request so far."""
        with self._changed:
            return list(self._visitors[gate])

    def headers(self, gate: str) -> list[Message]:
        """The headers of each request so far."""
        with self._changed:
            return list(self._headers[gate])

    def await_visitor(self, gate: str) -> str:
        with self._changed:
            has_come = self._changed.wait_for(lambda: self._visitors[gate], TIMEOUT)
            assert has_come, f"no attempt has reached the gate {gate}"
            return self._visitors[gate][0]

    def hold(self, gate: str, instance: str, headers: Message) -> None:
        with self._changed:
            self._headers[gate].append(headers)
            self._visitors[gate].append(instance)
            self._changed.notify_all()
            self._changed.wait_for(lambda: gate in self._open)


class _Visit(BaseHTTPRequestHandler):
    server: Gates

    def do_GET(self) -> None:
        gate, instance = self.path.removeprefix("/").split("/")
        self.server.hold(gate, instance, self.headers)

        # The attempt may have been stopped meanwhile.
        with suppress(ConnectionError):
            self.send_response(204)
            self.end_headers()

    def log_message(self, *_arguments: object) -> None:
        pass
