"""Stands between a test's workers and its node, to record their requests and refuse some."""

import json
import re
import runpy
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

_frames = runpy.run_path(str(Path(__file__).parents[2] / "worker_frames.py"))

Json = dict[str, Any]


def problem(kind: str, status: int, detail: str) -> Json:
    return {
        "type": f"urn:quorate:problem:{kind}",
        "title": kind,
        "status": status,
        "detail": detail,
    }


class Relay:
    """A request is an HTTP request or a frame of a worker's stream, as bytes."""

    def __init__(self, node_url: str) -> None:
        self._node = "127.0.0.1", urlsplit(node_url).port or 0
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        self.requests: list[bytes] = []
        # The method and the target of each request, where a frame counts as the request of its meaning.
        self.routes: list[str] = []
        self.received_bytes = 0
        # Returns the problem with which to refuse a request.
        self.rule: Callable[[bytes], Json | None] = lambda _: None
        _start(self._accept)

    @property
    def sent_bytes(self) -> int:
        return sum(map(len, self.requests))

    def close(self) -> None:
        """The open connections stay, so that the workers can deregister."""
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        while True:
            _start(self._serve, self._listener.accept()[0])

    def _serve(self, worker: socket.socket) -> None:
        with worker, socket.create_connection(self._node) as node, worker.makefile("rb") as reader:
            for one in (worker, node):
                one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

            head = _read_head(reader)
            is_stream = b"upgrade" in head.lower()
            writing = threading.Lock()
            _start(self._answer, node, worker, is_stream, writing)
            try:
                if is_stream:
                    node.sendall(head)
                    self._relay_frames(reader, worker, node, writing)
                else:
                    self._relay_http(head, reader, worker, node)
            finally:
                node.shutdown(socket.SHUT_RDWR)

    def _relay_http(
        self, head: bytes, reader: Any, worker: socket.socket, node: socket.socket
    ) -> None:
        while head:
            length = re.search(rb"(?i)content-length: (\d+)", head)
            request = head + reader.read(int(length[1]) if length else 0)

            if refusal := self._record(request, head.decode().partition(" HTTP/")[0]):
                body = json.dumps(refusal)
                start = f"HTTP/1.1 {refusal['status']} Refused\r\ncontent-length: {len(body)}\r\n"
                worker.sendall(
                    f"{start}content-type: application/problem+json\r\n\r\n{body}".encode()
                )
            else:
                node.sendall(request)
            head = _read_head(reader)

    def _relay_frames(
        self, reader: Any, worker: socket.socket, node: socket.socket, writing: threading.Lock
    ) -> None:
        while raw := _read_frame(reader):
            frame = _frames["read_request"](raw) if len(raw) > 4 else None
            if frame and (refusal := self._record(raw, f"{frame.method} {frame.target}")):
                with writing:
                    worker.sendall(_frames["refusal"](frame.id, refusal))
            else:
                node.sendall(raw)

    def _record(self, request: bytes, route: str) -> Json | None:
        self.requests.append(request)
        self.routes.append(route)
        return self.rule(request)

    def _answer(
        self, node: socket.socket, worker: socket.socket, is_stream: bool, writing: threading.Lock
    ) -> None:
        with node.makefile("rb") as reader:
            if is_stream:
                worker.sendall(_read_head(reader))
            while part := _read_frame(reader) if is_stream else reader.read1():
                self.received_bytes += len(part)
                with writing:
                    worker.sendall(part)
        worker.shutdown(socket.SHUT_RDWR)


def _read_head(reader: Any) -> bytes:
    head = b""
    while not head.endswith(b"\r\n\r\n") and (line := reader.readline()):
        head += line
    return head


def _read_frame(reader: Any) -> bytes:
    length: bytes = reader.read(4)
    return length and length + reader.read(int.from_bytes(length))


def _start(target: Callable[..., None], *arguments: object) -> None:
    def run() -> None:
        with suppress(OSError):
            target(*arguments)

    threading.Thread(target=run, daemon=True).start()
