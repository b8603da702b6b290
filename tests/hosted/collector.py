"""An OTLP receiver that keeps the spans of each trace."""

import threading
from collections import defaultdict
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from io import BytesIO

from hosting import TIMEOUT

Fields = dict[int, list[bytes]]


@dataclass(frozen=True)
class Span:
    id: str
    parent: str
    name: str
    error: str


class Collector(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Export)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self._changed = threading.Condition()
        self._traces: dict[str, list[Span]] = defaultdict(list)

    def add(self, trace: str, span: Span) -> None:
        with self._changed:
            self._traces[trace].append(span)
            self._changed.notify_all()

    def await_spans(self, trace: str, count: int) -> list[Span]:
        with self._changed:
            spans = self._traces[trace]
            assert self._changed.wait_for(lambda: len(spans) >= count, TIMEOUT), spans
            return list(spans)


class _Export(BaseHTTPRequestHandler):
    server: Collector

    def do_POST(self) -> None:
        # The field numbers are those of OTLP's trace.proto.
        request = _decode(self.rfile.read(int(self.headers["content-length"])))
        scopes = [scope for resource in request[1] for scope in _decode(resource)[2]]

        for span in (_decode(span) for scope in scopes for span in _decode(scope)[2]):
            trace, id, parent, name, status = (b"".join(span[it]) for it in (1, 2, 4, 5, 15))
            error = b"".join(_decode(status)[2])
            self.server.add(
                trace.hex(), Span(id.hex(), parent.hex(), name.decode(), error.decode())
            )

        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_arguments: object) -> None:
        pass


def _decode(message: bytes) -> Fields:
    """Returns the strings and the nested messages of a protobuf message, by their field numbers."""
    fields: Fields = defaultdict(list)
    rest = BytesIO(message)

    while rest.tell() < len(message):
        number, wire_type = divmod(_varint(rest), 8)
        if wire_type == 0:
            _varint(rest)
        elif wire_type == 2:
            fields[number].append(rest.read(_varint(rest)))
        else:
            rest.read({1: 8, 5: 4}[wire_type])
    return fields


def _varint(rest: BytesIO) -> int:
    byte = rest.read(1)[0]
    return byte if byte < 128 else byte - 128 + (_varint(rest) << 7)
