"""One HTTP server on loopback, which plays the services that the programs call.

An answer depends only on its request, except that S3 stores objects. So both runtimes get the same
answers if they send the same requests.
"""

import base64
import gzip
import hashlib
import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import mock_models

API_KEY = "sk-mock-key"
# The headers that /web/echo returns. Clients differ in the others.
ECHOED_HEADERS = ("authorization", "content-type", "cookie", "x-note")


class _Server(ThreadingHTTPServer):
    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", port), _Exchange)
        self.objects: dict[str, bytes] = {}


@contextmanager
def serve_mocks(port: int) -> Iterator[str]:
    """Yields the server's host and port."""
    with _Server(port) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


class _Exchange(BaseHTTPRequestHandler):
    server: _Server
    protocol_version = "HTTP/1.1"

    def _route(self) -> None:
        address = urlsplit(self.path)
        service, _, self.rest = address.path.removeprefix("/").partition("/")
        self.query = dict(parse_qsl(address.query))
        self.body = self._read_body()

        services = {
            "web": self._web,
            "openai": self._model,
            "anthropic": self._model,
            "gemini": self._model,
            "mcp": self._mcp,
            "bucket": self._s3,
            "slack": self._slack,
            "github": self._github,
            "v1": self._stripe,
        }
        self.service = service
        credentials = ("authorization", "x-api-key", "x-goog-api-key")
        if service not in services:
            self._json({"error": "no such service"}, 404)
        elif service != "web" and not any(
            API_KEY in self.headers.get(it, "") for it in credentials
        ):
            self._json({"error": {"type": "authentication_error", "message": "wrong key"}}, 401)
        else:
            services[service]()

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = do_HEAD = _route

    def _read_body(self) -> bytes:
        if self.headers["transfer-encoding"] != "chunked":
            return self.rfile.read(int(self.headers["content-length"] or 0))

        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size)
            self.rfile.readline()
        self.rfile.readline()
        return body

    def _send(self, body: bytes, status: int = 200, *headers: tuple[str, str]) -> None:
        self.send_response(status)
        for name, value in (*headers, ("content-length", str(len(body)))):
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def _json(self, value: object, status: int = 200) -> None:
        self._send(json.dumps(value).encode(), status, ("content-type", "application/json"))

    def _stream(self, chunks: list[bytes], content_type: str) -> None:
        self.send_response(200)
        self.send_header("content-type", content_type)
        self.send_header("transfer-encoding", "chunked")
        self.end_headers()
        for chunk in [*chunks, b""]:
            self.wfile.write(b"%x\r\n%s\r\n" % (len(chunk), chunk))

    def _web(self) -> None:
        match self.rest.split("/"):
            case ["echo"]:
                headers = {it: self.headers[it] for it in ECHOED_HEADERS if it in self.headers}
                body = self.body.decode("latin-1")
                self._json({"method": self.command, "query": self.query, "body": body, **headers})
            case ["status", status]:
                self._send(b"" if status == "204" else b"as you wish", int(status))
            case ["redirect", status]:
                self._send(b"", int(status), ("location", "/web/echo?redirected=yes"))
            case ["cookies"]:
                self._send(b"", 200, ("set-cookie", "a=1; Path=/"), ("set-cookie", "b=2; Path=/"))
            case ["latin1"]:
                self._send(b"caf\xe9 \xff", 200, ("content-type", "text/plain; charset=iso-8859-1"))
            case ["gzip"]:
                self._send(gzip.compress(b"unpacked " * 20), 200, ("content-encoding", "gzip"))
            case ["wants-agent"]:
                self._send(b"", 200 if self.headers["user-agent"] else 403)
            case ["lines"]:
                # The second chunk begins in the middle of a character.
                self._stream([b"one\ntw\xc3", b"\xb6\n", b"three\n"], "text/plain; charset=utf-8")
            case ["large"]:
                self._stream([bytes(range(256)) * 256] * 16, "application/octet-stream")
            case ["silent"]:
                # Returns when the client gives up.
                self.rfile.read()
                self.close_connection = True
            case _:
                self._send(b"", 404)

    def _model(self) -> None:
        request = json.loads(self.body)
        if self.service == "openai":
            answer = mock_models.openai(request)
        elif self.service == "anthropic":
            answer = mock_models.anthropic(request)
        else:
            answer = mock_models.gemini(request, streams="stream" in self.rest)

        if isinstance(answer, list):
            self._stream([it.encode() for it in answer], "text/event-stream")
        else:
            self._json(answer)

    def _mcp(self) -> None:
        if self.command != "POST":
            self._send(b"", 405)
            return

        request = json.loads(self.body)
        if "id" not in request:
            self._send(b"", 202)
            return

        parameters = request.get("params", {})
        reply: dict[str, Any] = {"jsonrpc": "2.0", "id": request["id"]}
        match request["method"]:
            case "initialize":
                reply["result"] = {
                    "protocolVersion": parameters["protocolVersion"],
                    "capabilities": {"tools": {}},
                    "serverInfo": {"name": "mock", "version": "1"},
                }
            case "tools/list":
                reply["result"] = {"tools": [{"name": "add", "inputSchema": {"type": "object"}}]}
            case "tools/call":
                total = sum(parameters["arguments"].values())
                reply["result"] = {"content": [{"type": "text", "text": str(total)}]}
            case _:
                reply["error"] = {"code": -32601, "message": "Method not found"}
        self._json(reply)

    def _s3(self) -> None:
        objects = self.server.objects
        if self.command == "PUT":
            objects[self.rest] = self.body
            digest = hashlib.md5(self.body).hexdigest()
            checksum = self.headers.get("x-amz-checksum-crc32", "")
            self._send(b"", 200, ("etag", f'"{digest}"'), ("x-amz-checksum-crc32", checksum))
        elif not self.rest:
            keys = [it for it in sorted(objects) if it.startswith(self.query["prefix"])]
            modified = "<LastModified>2027-01-04T23:30:00.000Z</LastModified>"
            entries = "".join(f"<Contents><Key>{it}</Key>{modified}</Contents>" for it in keys)
            self._send(f"<ListBucketResult>{entries}</ListBucketResult>".encode())
        elif self.rest in objects:
            checksum = base64.b64encode(hashlib.sha256(objects[self.rest]).digest()).decode()
            self._send(objects[self.rest], 200, ("x-amz-checksum-sha256", checksum))
        else:
            self._send(b"<Error><Code>NoSuchKey</Code><Message>none</Message></Error>", 404)

    def _slack(self) -> None:
        is_json = "json" in self.headers["content-type"]
        message = json.loads(self.body) if is_json else dict(parse_qsl(self.body.decode()))
        if message["channel"] == "missing":
            self._json({"ok": False, "error": "channel_not_found"})
        else:
            self._json({"ok": True, "ts": "1.2", "message": {"text": message["text"]}})

    def _github(self) -> None:
        self._json({"number": 7, "path": self.rest, **json.loads(self.body)}, 201)

    def _stripe(self) -> None:
        form = dict(parse_qsl(self.body.decode()))
        amount = int(form["amount"])
        if amount > 1000:
            error = {"type": "card_error", "code": "card_declined", "message": "Declined."}
            self._json({"error": error}, 402)
        else:
            self._json(
                {"id": "pi_1", "object": "payment_intent", "amount": amount, "metadata": form}
            )

    def log_message(self, *_arguments: object) -> None:
        pass
