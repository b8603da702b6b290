"""A real node, and a web server that its workers may reach."""

import json
import os
import subprocess
import tempfile
import threading
import unittest
from collections import defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from dev_node import hosting_node

from quorate import Client

HERE = Path(__file__).resolve().parent
QUORATE = os.environ["QUORATE_BIN"]
TIMEOUT = 120


class Server(ThreadingHTTPServer):
    """`GET /NAME/COUNT` answers once that many requests for the name are open."""

    request_queue_size = 128

    def __init__(self, replies: type[BaseHTTPRequestHandler]) -> None:
        super().__init__(("127.0.0.1", 0), replies)
        self.host = f"127.0.0.1:{self.server_port}"
        self._arrivals: defaultdict[str, int] = defaultdict(int)
        self._changed = threading.Condition()

    def arrive(self, name: str) -> None:
        with self._changed:
            self._arrivals[name] += 1
            self._changed.notify_all()

    def await_arrivals(self, name: str, count: int) -> int:
        """Returns their number."""
        with self._changed:
            if not self._changed.wait_for(lambda: self._arrivals[name] >= count, TIMEOUT):
                raise TimeoutError(f"only {self._arrivals[name]} requests for {name} have arrived")
            return self._arrivals[name]


class Replies(BaseHTTPRequestHandler):
    server: Server

    def do_GET(self) -> None:
        _, name, count = self.path.split("/")
        self.server.arrive(name)
        self.reply(str(self.server.await_arrivals(name, int(count))).encode(), "text/plain")

    def reply(self, body: bytes, content_type: str) -> None:
        self.send_response(200)
        self.send_header("content-type", content_type)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        pass


class NodeTest(unittest.TestCase):
    replies = Replies
    server: Server
    client: Client
    env: dict[str, str]

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = cls.enterClassContext(Server(cls.replies))
        threading.Thread(target=cls.server.serve_forever, daemon=True).start()
        cls.addClassCleanup(cls.server.shutdown)

        home = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        url, token = cls.enterClassContext(hosting_node(QUORATE, home, [cls.server.host]))
        cls.client = cls.enterClassContext(Client(url, token=token))
        cls.env = os.environ | {"QUORATE_URL": url, "QUORATE_TOKEN": token}

    @classmethod
    def quorate(cls, *arguments: str | Path) -> str:
        line = [QUORATE, *arguments, "--timeout=20m"]
        return subprocess.check_output(line, env=cls.env, text=True)

    @classmethod
    def deploy(cls, file: Path, *options: str) -> None:
        host = cls.server.host
        cls.quorate("agent", "deploy", file, f"--http={host}", f"--env=URL=http://{host}", *options)

    def result(self, capability: str, input: object = None) -> Any:
        return self.client.run(capability, input, attempts=1, timeout=TIMEOUT)

    def start(self, capability: str, input: object = None) -> str:
        return self.client.submit(capability, input, attempts=1)

    def json_of(self, task: str) -> Any:
        return self.client.result(task, timeout=TIMEOUT).json()

    def failure(self, capability: str) -> str | None:
        return self.client.wait(self.start(capability, b""), timeout=TIMEOUT).error

    def log(self, deployment: str, task: str) -> list[tuple[str, str]]:
        lines = self.quorate("agent", "logs", deployment, f"--task={task}", "--output=json")
        return [(line["level"], line["text"]) for line in json.loads(lines)["lines"]]
