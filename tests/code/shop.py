"""The server behind the workers' tools and their model. It records each call, and can hold one."""

import json
import socket
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self


class Gate:
    def __init__(self) -> None:
        self.reached = threading.Event()
        self.opened = threading.Event()


class Shop(ThreadingHTTPServer):
    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.host = f"127.0.0.1:{self.server_port}"
        self.connections = 0
        self.calls: list[tuple[str, list[Any]]] = []
        # The next call of each of these tools waits at its gate.
        self.gates: dict[str, Gate] = {}
        # The model's next replies, and the last message of each request to it.
        self.replies: list[str] = []
        self.prompts: list[str] = []

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_exception: object) -> None:
        self.shutdown()
        self.server_close()

    def get_request(self) -> tuple[socket.socket, Any]:
        self.connections += 1
        return super().get_request()

    def hold(self, tool: str) -> Gate:
        gate = self.gates[tool] = Gate()
        return gate

    def answer(self, tool: str, arguments: list[Any]) -> dict[str, object]:
        self.calls.append((tool, arguments))
        if gate := self.gates.pop(tool, None):
            gate.reached.set()
            gate.opened.wait()

        if arguments[0] == "gone":
            return {"error": "no such item"}
        values = {"order": {"item": "kettle"}, "price": 30, "stock": 0, "refund": "r1"}
        return {"value": values.get(tool)}

    def complete_chat(self, request: dict[str, Any]) -> dict[str, object]:
        self.prompts.append(request["messages"][-1]["content"])
        return {"choices": [{"message": {"role": "assistant", "content": self.replies.pop(0)}}]}


class _Handler(BaseHTTPRequestHandler):
    server: Shop

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path == "/v1/chat/completions":
            answer = self.server.complete_chat(request)
        else:
            answer = self.server.answer(self.path[1:], request)
        body = json.dumps(answer).encode()

        # The test may have killed the caller.
        with suppress(ConnectionError):
            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    def log_message(self, format: str, *args: Any) -> None:
        """The tests' output stays readable without a line for each request."""
