"""An OpenAI-compatible model that repeats its prompt, a word in each token, and two other mocks."""

import json
import threading
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs

API_KEY = "sk-mock-key"
# After this word, an answer stalls until the client closes its connection.
STALL = "stall"


class Model(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.host = f"127.0.0.1:{self.server_port}"
        self.prompts: Counter[str] = Counter()
        self.abandoned = threading.Event()


class _Handler(BaseHTTPRequestHandler):
    server: Model

    def do_GET(self) -> None:
        """Answers in Latin-1, and only a client that names itself."""
        self.send_response(200 if self.headers["user-agent"] else 403)
        self.end_headers()
        self.wfile.write("café".encode("latin-1"))

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        if self.path == "/slack/chat.postMessage":
            self._answer_as_slack(parse_qs(body.decode()))
            return

        request = json.loads(body)
        if self.headers["authorization"] != f"Bearer {API_KEY}":
            self.send_error(401)
            return

        prompt = request["messages"][-1]["content"]
        self.server.prompts[prompt] += 1
        self.send_response(200)
        self.send_header("content-type", "text/event-stream")
        self.end_headers()

        for word in prompt.split():
            chunk = {"choices": [{"index": 0, "delta": {"content": f"{word} "}}]}
            self.wfile.write(f"data: {json.dumps(chunk, ensure_ascii=False)}\n\n".encode())
            if word == STALL:
                self.rfile.read()
                self.server.abandoned.set()
                return
        self.wfile.write(b"data: [DONE]\n\n")

    def _answer_as_slack(self, form: dict[str, list[str]]) -> None:
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps({"ok": True, "message": {"text": form["text"][0]}}).encode())

    def log_message(self, *_arguments: object) -> None:
        pass
