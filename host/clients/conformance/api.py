"""The suite's own HTTP client, so that no check relies on a library under test."""

import base64
import json
import ssl
import threading
import time
from collections.abc import Callable
from http.client import HTTPException, HTTPResponse, HTTPSConnection
from typing import Any, TypeVar

from with_cluster import Cluster

T = TypeVar("T")
Json = dict[str, Any]


def until(what: str, probe: Callable[[], T | None], timeout: float) -> T:
    """Repeats a probe until its result is true."""
    deadline, pause = time.monotonic() + timeout, 0.02
    while not (result := probe()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(pause)
        pause = min(pause * 1.5, 0.3)
    return result


def expect(actual: object, expected: object) -> None:
    assert actual == expected, f"expected {expected!r:.600}, got {actual!r:.600}"


def decode(payload: Json) -> bytes:
    return payload["text"].encode() if "text" in payload else base64.b64decode(payload["base64"])


class Pending:
    """A request that has been sent, and whose response may be read in parts."""

    def __init__(self, connection: HTTPSConnection, timeout: float) -> None:
        self._connection, self._timeout = connection, timeout
        self._response: HTTPResponse | None = None

    @property
    def response(self) -> HTTPResponse:
        self._response = self._response or self._connection.getresponse()
        return self._response

    def read(self, size: int | None = None) -> bytes:
        """Reads `size` bytes of a successful response, or the rest."""
        assert self.response.status == 200, (self.response.status, self.response.read())
        return self.response.read(size)

    def problem(self, status: int) -> str:
        body = self.response.read()
        assert self.response.status == status, (self.response.status, body[:600])
        return str(json.loads(body)["detail"])

    def event(self) -> tuple[str, Any]:
        """Reads the name and data of the next server-sent event."""
        self.read(0)
        fields: dict[str, str] = {}
        # Keepalive comments prevent the socket's own timeout.
        deadline = time.monotonic() + self._timeout
        while (line := self.response.readline()) != b"\n" or "data" not in fields:
            assert line, "the event stream has ended"
            assert time.monotonic() < deadline, "timed out waiting for an event"
            name, _, value = line.decode().partition(":")
            fields[name] = value.strip()
        return fields["event"], json.loads(fields["data"])

    def close(self) -> None:
        self._connection.close()


class Api:
    def __init__(self, cluster: Cluster, timeout: float) -> None:
        self.tls = ssl.create_default_context(cafile=cluster.settings["QUORATE_CA_CERT"])
        self.addresses = [url.removeprefix("https://") for url in cluster.urls]
        self._headers = {"Authorization": f"Bearer {cluster.settings['QUORATE_TOKEN']}"}
        self._timeout = timeout
        # The last node: workers prefer the first, so that most results cross nodes.
        self._node = len(self.addresses) - 1
        self._idle: list[HTTPSConnection] = []
        self._lock = threading.Lock()

    def _connect(self) -> HTTPSConnection:
        address = self.addresses[self._node]
        return HTTPSConnection(address, timeout=self._timeout, context=self.tls)

    def start(self, method: str, path: str, body: bytes | None = None) -> Pending:
        """Sends a request once, on a connection of its own."""
        connection = self._connect()
        connection.request(method, path, body, self._headers)
        return Pending(connection, self._timeout)

    def send(self, method: str, path: str, body: bytes | None, content_type: str) -> bytes:
        """Sends a request that is safe to repeat, to each node in turn while they are unavailable."""
        headers = self._headers | ({} if body is None else {"Content-Type": content_type})

        def attempt() -> list[bytes]:
            with self._lock:
                connection = self._idle.pop() if self._idle else self._connect()
            try:
                connection.request(method, path, body, headers)
                response = connection.getresponse()
                status, data = response.status, response.read()
            except (OSError, HTTPException):
                status, data = 503, b""
            if status in (429, 503, 504):
                connection.close()
                self._node = (self._node + 1) % len(self.addresses)
                return []
            self._idle.append(connection)
            assert status < 300, f"{method} {path}: {status} {data!r:.600}"
            return [data]

        return until(f"an answer to {method} {path}", attempt, self._timeout)[0]

    def json(self, method: str, path: str, body: object = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        return json.loads(self.send(method, path, data, "application/json") or b"null")

    def close(self) -> None:
        while self._idle:
            self._idle.pop().close()
