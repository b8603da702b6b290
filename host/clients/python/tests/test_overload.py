"""The client's reaction to an overloaded node, which a local server stands in for."""

import json
import threading
import time
import unittest
from http.server import BaseHTTPRequestHandler, HTTPServer

from quorate import Client, TimedOutError, UnavailableError

BUSY = {"type": "urn:quorate:problem:busy", "status": 429, "detail": "full", "retry_after_ms": 300}


class Overload(unittest.TestCase):
    def serve(self, handler):
        server = self.enterContext(HTTPServer(("127.0.0.1", 0), handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"

    def test_refused_call_is_repeated_after_the_pause(self):
        arrivals = []

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                arrivals.append(time.monotonic())
                body = self.rfile.read(int(self.headers["Content-Length"]))
                status, body = (200, body) if arrivals[1:] else (429, json.dumps(BUSY).encode())
                self.send_response(status)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        with Client(self.serve(Handler), token="unchecked") as client:
            self.assertEqual(client.call("echo", "a", timeout=120).text, "a")
        first, second = arrivals
        self.assertGreater(second - first, 0.29)

    def test_write_that_may_have_been_applied_is_not_reported_as_busy(self):
        first = [BUSY | {"type": "urn:quorate:problem:unavailable", "status": 503}]

        class Handler(BaseHTTPRequestHandler):
            def do_DELETE(self):
                problem = first.pop() if first else BUSY
                self.send_response(problem["status"])
                self.end_headers()
                self.wfile.write(json.dumps(problem).encode())

        with Client(self.serve(Handler), token="unchecked", timeout=0.8) as client:
            self.assertRaises((UnavailableError, TimedOutError), client.delete, "a/b")
