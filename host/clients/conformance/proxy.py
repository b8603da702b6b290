"""A loopback proxy in front of the nodes that records requests and misbehaves on demand.

It also makes the nodes' responses look like those of a later release: see `newer.py`.
"""

import json
import math
import re
import select
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Any

from .api import Api
from .newer import Response

KINDS = {
    "register": r"POST /v1/agents",
    "deregister": r"DELETE /v1/agents/\w+",
    "exchange": r"POST /v1/agents/\w+/exchange",
    "renew": r"POST /v1/tasks/\w+/renew",
    "reports": r"POST /v1/tasks:report",
    "read-journal": r"GET /v1/tasks/\w+/journal",
    "write-journal": r"POST /v1/tasks/\w+/journal",
    "complete": r"POST /v1/tasks/\w+/complete",
    "fail": r"POST /v1/tasks/\w+/fail",
    "defer": r"POST /v1/(tasks|calls)/[^/]+/defer",
    "progress": r"POST /v1/tasks/\w+/progress",
    "output": r"POST /v1/(tasks|calls)/[^/]+/output",
    "reply": r"POST /v1/calls/[^/]+/reply",
    "get-blob": r"GET /v1/blobs/\w+",
    "put-blob": r"(PUT|POST) /v1/blobs(/\w+)?",
    "read-progress": r"GET /v1/tasks/\w+/progress",
    "follow": r"GET /v1/tasks/\w+/output",
    "redirected": r"\w+ /redirected",
}
PUSH_HEADER = re.compile(r"(?im)^quorate-push-ms:[^\r]*\r\n")
LAST_CHUNK = b"\r\n0\r\n\r\n"


@dataclass(frozen=True)
class Fault:
    """What the client gets in place of the node's response."""

    name: str
    response: bytes = b""
    # The connection stays open and silent after `response`, instead of closing.
    stalls: bool = False
    # The node gets the request, so it takes effect, and only the response is lost.
    reaches_node: bool = False


def answer(status: int, body: str, content_type: str = "text/html", header: str = "") -> Fault:
    head = f"HTTP/1.1 {status} Fault\r\nContent-Type: {content_type}\r\nConnection: close\r\n"
    response = f"{head}{header}Content-Length: {len(body.encode())}\r\n\r\n{body}"
    return Fault(f"{status} {body[:40]}", response.encode())


def page(status: int) -> Fault:
    return answer(status, f"<html><h1>Proxy page {status}</h1></html>")


def problem(status: int, kind: str) -> Fault:
    """A rejection as a node would send it."""
    body = {"type": f"urn:quorate:problem:{kind}", "title": kind, "status": status, "detail": kind}
    return answer(status, json.dumps(body), "application/problem+json")


@dataclass(frozen=True)
class Request:
    kind: str
    target: str
    body: bytes
    node: int
    asks_for_push: bool

    def json(self) -> Any:
        return json.loads(self.body)


Rule = Callable[[Request], Fault | None]


class Proxy:
    """Serves plain HTTP at one URL for each of two nodes."""

    def __init__(self, api: Api, ports: tuple[int, int] = (0, 0)) -> None:
        self._api = api
        self._lock = threading.Lock()
        self._queued: dict[str, deque[Fault]] = {kind: deque() for kind in KINDS}
        self._connections: set[socket.socket] = set()
        self._listeners = [socket.create_server(("127.0.0.1", port)) for port in ports]
        self.urls = [f"http://127.0.0.1:{one.getsockname()[1]}" for one in self._listeners]
        self.history: list[tuple[Request, Fault | None]] = []
        # Whether a node has taken a second longer than a request allowed it to wait.
        self.saw_slow_node = False
        # Decides about the requests for which no fault is queued.
        self.rule: Rule = lambda _: None
        # A case that looks for words of the node in a client's error turns this off.
        self.rewords = True
        # Replaces the window that a worker asks for. With 0, it must poll, as at an older node.
        self.push_ms: int | None = None
        # Whether an event stream is held back until its end.
        self.buffers = False
        for node in range(len(self._listeners)):
            threading.Thread(target=self._accept, args=(node,), daemon=True).start()

    def inject(self, kind: str, faults: Iterable[Fault]) -> None:
        """Gives each of the next requests of this kind one of the faults, in order."""
        self._queued[kind].extend(faults)

    def remaining(self, kind: str) -> int:
        return len(self._queued[kind])

    def requests(self, kind: str) -> list[Request]:
        return [request for request, _ in self.history[:] if request.kind == kind]

    def cut(self) -> None:
        """Breaks the open connections."""
        for connection in self._connections.copy():
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        for listener in self._listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()
        self.cut()

    def _accept(self, node: int) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listeners[node].accept()
                threading.Thread(target=self._serve, args=(client, node), daemon=True).start()

    def _decide(self, request: Request) -> Fault | None:
        with self._lock:
            queued = self._queued.get(request.kind)
            fault = queued.popleft() if queued else self.rule(request)
            self.history.append((request, fault))
        return fault

    def _serve(self, client: socket.socket, node: int) -> None:
        """Relays one connection. When either side closes, so does the other."""
        address = self._api.addresses[node]
        with suppress(OSError, EOFError), client, ExitStack() as stack:
            self._connections.add(client)
            stack.callback(self._connections.discard, client)
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            upstream: ssl.SSLSocket | None = None
            fault: Fault | None = None
            response = Response(self.rewords)
            due = math.inf
            held = b""

            def stop_waiting() -> None:
                nonlocal due
                if time.monotonic() > due:
                    self.saw_slow_node = True
                due = math.inf

            stack.callback(stop_waiting)
            while True:
                if upstream and (data := _receive(upstream, client)):
                    stop_waiting()
                    if fault:
                        break
                    held += response.feed(data)
                    is_held = self.buffers and b"text/event-stream" in held
                    if not is_held or held.endswith(LAST_CHUNK):
                        client.sendall(held)
                        held = b""
                    continue
                head, request = _read_request(client, node)
                fault = self._decide(request)
                if fault and not fault.reaches_node:
                    break
                wait_ms = request.json().get("wait_ms", 0) if request.kind == "exchange" else 0
                due = time.monotonic() + wait_ms / 1000 + 1
                response = Response(self.rewords)
                upstream = upstream or stack.enter_context(self._connect(address))
                head = re.sub(r"(?im)^host:[^\r]*", f"Host: {address}", head)
                if self.push_ms is not None:
                    window = f"quorate-push-ms: {self.push_ms}\r\n" if self.push_ms else ""
                    head = PUSH_HEADER.sub(window, head)
                upstream.sendall(head.encode("latin-1") + request.body)
            client.sendall(fault.response)
            while fault.stalls and client.recv(4096):
                pass

    def _connect(self, address: str) -> ssl.SSLSocket:
        host, _, port = address.rpartition(":")
        plain = socket.create_connection((host, int(port)))
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self._api.tls.wrap_socket(plain, server_hostname=host)


def _receive(upstream: ssl.SSLSocket, client: socket.socket) -> bytes | None:
    """Waits for the node's next bytes. Returns `None` if the client becomes readable first."""
    sockets = select.poll()
    for one in (upstream, client):
        sockets.register(one, select.POLLIN)
    upstream.setblocking(False)
    try:
        while True:
            with suppress(ssl.SSLWantReadError):
                return _some(upstream)
            if client.fileno() in dict(sockets.poll()):
                return None
    finally:
        upstream.setblocking(True)


def _some(source: socket.socket) -> bytes:
    if data := source.recv(1 << 16):
        return data
    raise EOFError


def _read_request(client: socket.socket, node: int) -> tuple[str, Request]:
    """The clients state the length of every body, and do not pipeline."""
    data = bytearray()
    while (end := data.find(b"\r\n\r\n")) < 0:
        data += _some(client)
    head = data[: end + 4].decode("latin-1")
    length = re.search(r"(?im)^content-length: *(\d+)", head)
    while len(data) < len(head) + (int(length[1]) if length else 0):
        data += _some(client)
    method, target, _ = head.split(" ", 2)
    route = f"{method} {target.partition('?')[0]}"
    kind = next((kind for kind, pattern in KINDS.items() if re.fullmatch(pattern, route)), "other")
    body = bytes(data[len(head) :])
    # The clients send renewals in batches of their own.
    if kind == "reports" and "renew" in json.loads(body)["reports"][0]:
        kind = "renew"
    return head, Request(kind, target, body, node, bool(PUSH_HEADER.search(head)))
