"""An OpenAI-compatible model that repeats its prompt, a word in each token."""

import json
import threading
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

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

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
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

    def log_message(self, *_arguments: object) -> None:
        pass
