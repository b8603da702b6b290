"""A loopback proxy in front of the nodes that records requests and misbehaves on demand.

The frames of a worker's stream count as the HTTP requests of the same meaning: see `streams.py`.
The proxy also makes the nodes' responses look like those of a later release: see `newer.py`.
"""

import math
import re
import select
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import Iterable
from contextlib import ExitStack, suppress

from worker_frames import TARGET

from . import streams
from .api import Api
from .faults import KINDS, Fault, Request, Rule, request_of
from .newer import Response

UPGRADE_HEADERS = re.compile(r"(?im)^(connection|upgrade):[^\r]*\r\n")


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
        # Whether a worker's stream has to travel in POSTs.
        self.drops_upgrade = False
        # The ports of an nginx that stands between this proxy and the nodes.
        self.nginx_ports: tuple[int, ...] = ()
        # The number of HTTP requests, of which a worker's stream is one.
        self.http_requests = 0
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
            upstream: socket.socket | None = None
            fault: Fault | None = None
            response = Response(self.rewords)
            due = math.inf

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
                    client.sendall(response.feed(data))
                    continue
                head, request = _read_request(client, node)
                self.http_requests += 1
                if request.target == TARGET and request.body:
                    fault = streams.decide_post(request, self._decide)
                else:
                    fault = self._decide(request)
                if fault and not fault.reaches_node:
                    break
                wait_ms = request.json().get("wait_ms", 0) if request.kind == "exchange" else 0
                due = time.monotonic() + wait_ms / 1000 + 1
                response = Response(self.rewords)
                upstream = upstream or stack.enter_context(self._connect(node))
                head = re.sub(r"(?im)^host:[^\r]*", f"Host: {address}", head)
                is_upgrade = request.target == TARGET and head.startswith("GET")
                if is_upgrade and self.drops_upgrade:
                    head = UPGRADE_HEADERS.sub("", head)
                upstream.sendall(head.encode("latin-1") + request.body)
                if is_upgrade and not self.drops_upgrade:
                    client.sendall(response.feed(self._relay_stream(client, upstream, node)))

            client.sendall(fault.response)
            while fault.stalls and client.recv(4096):
                pass

    def _relay_stream(self, client: socket.socket, upstream: socket.socket, node: int) -> bytes:
        """Relays frames until either side closes. Returns the start of a refusal of the upgrade."""
        answer = b""
        while b"\r\n\r\n" not in answer:
            answer += _some(upstream)
        head, end, rest = answer.partition(b"\r\n\r\n")
        if b" 101 " not in head:
            return answer

        client.sendall(head + end)
        stream = streams.Stream(client, upstream, node, self._decide)
        try:
            stream.on_node_data(rest)
            while True:
                if data := _receive(upstream, client):
                    stream.on_node_data(data)
                else:
                    stream.on_worker_data(_some(client))
                self.saw_slow_node |= stream.is_node_slow()
        finally:
            self.saw_slow_node |= stream.is_node_slow()

    def _connect(self, node: int) -> socket.socket:
        host, _, port = self._api.addresses[node].rpartition(":")
        address = ("127.0.0.1", self.nginx_ports[node]) if self.nginx_ports else (host, int(port))
        plain = socket.create_connection(address)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return plain if self.nginx_ports else self._api.tls.wrap_socket(plain, server_hostname=host)


def _receive(upstream: socket.socket, client: socket.socket) -> bytes | None:
    """Waits for the node's next bytes. Returns `None` if the client becomes readable first."""
    sockets = select.poll()
    for one in (upstream, client):
        sockets.register(one, select.POLLIN)
    upstream.setblocking(False)
    try:
        while True:
            with suppress(ssl.SSLWantReadError, BlockingIOError):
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
    return head, request_of(method, target, bytes(data[len(head) :]), node)
