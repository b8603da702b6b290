"""Deploys workers/rust/ping.rs, a component that uses `wasi:sockets`."""

import shutil
import subprocess
import unittest
from pathlib import Path

from database_servers import HOST
from deployed import DatabaseTest, site

TARGET = "--target=wasm32-wasip2"


def has_target():
    if not shutil.which("rustc"):
        return False
    folder = subprocess.check_output(["rustc", "--print=target-libdir", TARGET], text=True)
    return Path(folder.strip()).exists()


@unittest.skipUnless(has_target(), "needs `rustup target add wasm32-wasip2`")
class RustProgram(DatabaseTest):
    program = "rust/ping.wasm"
    flags = ("--capability=ping",)

    @classmethod
    def setUpClass(cls):
        line = ["rustc", "--edition=2024", "-O", "-Cstrip=symbols", TARGET, "ping.rs"]
        subprocess.run(line, cwd=site().project / "rust", check=True)
        super().setUpClass()

    def test_it_connects_to_a_name_and_to_an_address(self):
        for host in (HOST, "127.0.0.1"):
            replies = self.result("ping", f"{host}:{self.databases.redis.port}")
            self.assertEqual(replies, ["+OK", "+PONG", "+OK"])

    def test_a_port_that_is_not_allowed_is_refused(self):
        address = f"127.0.0.1:{self.databases.forbidden_port}"
        self.failure("ping", address)
        self.await_log(f"--tcp {address}")
