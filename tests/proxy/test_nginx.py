"""The CLI and the Python client through nginx: bare, and with the configuration in the manual.

`check` runs this file against three nodes that serve TLS.
"""

import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from collections.abc import Callable
from pathlib import Path
from unittest import mock

import nginx

from quorate import Client

REPOSITORY = Path(__file__).resolve().parents[2]
NODES = [url.removeprefix("https://") for url in os.environ["QUORATE_URL"].split(",")]
TIMEOUT = 120

# Stands in for the `echo` agents of `quorate dev`, and streams a reply that breaks off.
WORKER = """
import pathlib, time
from quorate import Worker

worker = Worker(concurrency=4)
worker.task("echo")(lambda job: job.data)

@worker.task("half")
def half(job):
    yield "first\\n"
    while not pathlib.Path(job.text).exists():
        time.sleep(0.05)
    raise ValueError("no second half")

worker.run()
"""


def blocks(text: str, language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)


def until(what: str, probe: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not probe():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.5)


def stop(process: subprocess.Popen[str]) -> None:
    process.terminate()
    process.communicate(timeout=TIMEOUT)


class Proxied(unittest.TestCase):
    """The checks that every configuration passes."""

    scheme = "http"
    # By default, nginx refuses an upload of the size of an interpreter.
    passes_large_bodies = False
    folder: Path

    @classmethod
    def config(cls, port: int) -> str:
        raise NotImplementedError

    @classmethod
    def setUpClass(cls) -> None:
        cls.folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        with socket.create_server(("127.0.0.1", 0)) as unused:
            port = unused.getsockname()[1]
        settings = {"QUORATE_URL": f"{cls.scheme}://127.0.0.1:{port}", "no_proxy": "127.0.0.1"}
        settings["QUORATE_NAMESPACE"] = cls.__name__.lower()
        cls.enterClassContext(mock.patch.dict(os.environ, settings))
        cls.enterClassContext(nginx.running(cls.folder, cls.config(port), port))
        (cls.folder / "echo.py").write_text(WORKER)
        cls.addClassCleanup(stop, cls.spawn(f"{sys.executable} echo.py"))
        until("the worker", lambda: "echo" in cls.sh("quorate agent ls -n $QUORATE_NAMESPACE"))

    @classmethod
    def spawn(cls, command: str) -> subprocess.Popen[str]:
        line, pipe = ["sh", "-c", f"exec {command}"], subprocess.PIPE
        return subprocess.Popen(line, cwd=cls.folder, stdin=pipe, stdout=pipe, text=True)

    @classmethod
    def sh(cls, script: str, status: int = 0) -> str:
        """Runs a script, checks its exit code, and returns both of its output streams."""
        line = ["sh", "-ec", f"exec 2>&1; {script}"]
        ran = subprocess.run(
            line, cwd=cls.folder, capture_output=True, text=True, timeout=TIMEOUT, check=False
        )
        assert ran.returncode == status, f"`{script}` exited {ran.returncode}: {ran.stdout}"
        return ran.stdout

    def start(self, command: str) -> subprocess.Popen[str]:
        """Starts a command that ends with the test, or at the timeout."""
        process = self.spawn(command.replace("quorate ", f"quorate --timeout {TIMEOUT} ", 1))
        self.addCleanup(stop, process)
        return process

    def line_of(self, process: subprocess.Popen[str]) -> str:
        assert process.stdout is not None
        return process.stdout.readline().strip()

    def has_upgraded(self) -> bool:
        self.sh("quorate lock ls")
        log = self.folder / "access.log"
        served = r'/v1/stream HTTP/1.1" (101|200)'
        until("the access log", lambda: re.search(served, log.read_text()))
        return "POST /v1/stream" not in log.read_text()

    def raw_cut_reply(self, status: int) -> str:
        trust = '--cacert "$QUORATE_CA_CERT"' if self.scheme == "https" else ""
        name = f"raw-{time.monotonic_ns()}"
        curl = self.spawn(
            f'curl -Ns -m {TIMEOUT} {trust} -H "Authorization: Bearer $QUORATE_TOKEN" -d {name}'
            ' "$QUORATE_URL/v1/call/half?stream=true&namespace=$QUORATE_NAMESPACE"'
        )
        self.addCleanup(stop, curl)
        first = self.line_of(curl)
        (self.folder / name).touch()
        self.assertEqual(curl.wait(TIMEOUT), status)
        return first

    def test_tour(self) -> None:
        readme = (REPOSITORY / "README.md").read_text()
        tour = readme.split("\n## Five-minute tour")[1].split("\n## ")[0]
        expected = ["HELLO", "AGAIN", "round-robin", "call 3", "I hold the lock"]
        if self.passes_large_bodies:
            expected.append("HOSTED")
        else:
            tour = tour.split("### Move the worker into the cluster")[0]

        (self.folder / "worker.py").write_text(blocks(tour, "python")[0])
        # The cluster is running, and the client is importable.
        lines = "".join(blocks(tour, "sh")[1:]).replace(".venv/bin/python", sys.executable)
        script = "\n".join(line for line in lines.splitlines() if "pip install" not in line)
        output = self.sh(f"trap 'kill $! 2>/dev/null || true' EXIT\n{script}\nwait")
        for text in expected:
            self.assertIn(text, output)

    def test_python_watches_keys_and_tasks(self) -> None:
        with Client() as client:
            changes = client.watch("watched/", prefix=True)
            for key in ["watched/a", "watched/b/../c"]:
                client.put(key, "v")
                self.assertEqual(next(changes).key, key)
            task = client.submit("echo", "hello")
            self.assertEqual(client.result(task, timeout=TIMEOUT).text, "hello")

    def test_key_commands(self) -> None:
        revision = json.loads(self.sh("quorate kv put keys/a 1 -o json"))["put"]["revision"]
        watch = self.start(f"quorate kv watch keys/ --prefix --after {revision}")
        lease = self.sh("quorate kv lease grant keys --ttl 1h").strip()
        self.sh(f"quorate kv put keys/b 2 --lease {lease}")
        self.assertIn("put keys/b (version 1) 2", self.line_of(watch))
        self.assertIn("keys/b", self.sh("quorate kv ls keys/"))
        self.assertIn(lease, self.sh("quorate kv lease ls"))
        self.sh(f"quorate kv lease keep-alive {lease} --once; quorate kv lease revoke {lease}")
        self.assertIn("keys/b", self.line_of(watch))
        self.sh("quorate kv get keys/b", status=3)
        delete = json.dumps({"then": [{"delete": {"key": "keys/a"}}]})
        self.sh(f"echo '{delete}' | quorate kv txn -")
        self.assertIn("deleted keys/a", self.line_of(watch))
        self.assertEqual(self.sh("quorate elect keys/leader -- echo led").strip(), "led")

    def test_lock_is_kept_alive(self) -> None:
        self.assertIn(
            "kept", self.sh("quorate lock app/long --ttl 3s -- sh -c 'sleep 7; echo kept'")
        )

    def test_lock_ends_with_its_holder(self) -> None:
        holder = self.start("quorate lock app/x --ttl 1h -- sh -c 'echo held; exec cat'")
        self.assertEqual(self.line_of(holder), "held")
        self.sh("quorate lock app/x --wait 0 -- true", status=4)
        holder.kill()
        self.sh("quorate lock app/x --wait 60s -- true")

    def test_cut_reply_is_an_error(self) -> None:
        call = self.start("quorate call half --input cut --stream 2>cut.log")
        self.assertEqual(self.line_of(call), "first")
        (self.folder / "cut").touch()
        self.assertEqual(call.wait(TIMEOUT), 1)
        self.assertIn("no second half", (self.folder / "cut.log").read_text())


class Bare(Proxied):
    @classmethod
    def config(cls, port: int) -> str:
        location = f"location / {{ proxy_pass https://{NODES[0]}; }}"
        return f"server {{ listen 127.0.0.1:{port}; {location} }}"

    def test_limits_are_as_the_manual_says(self) -> None:
        self.assertFalse(self.has_upgraded())
        self.assertEqual(self.raw_cut_reply(status=0), "first")

    def test_large_body_names_the_setting(self) -> None:
        (self.folder / "large").write_bytes(b"x" * (2 << 20))
        puts = [{"put": {"key": f"large/{n}", "value": "x" * 60_000}} for n in range(20)]
        (self.folder / "batch").write_text(json.dumps({"ops": puts}))
        for command in ["task submit -c echo -f large", "kv batch batch"]:
            output = self.sh(f"quorate {command}", status=1)
            self.assertIn("next: raise the proxy's limit", output)
            self.assertIn("client_max_body_size", output)


class Balanced(Proxied):
    """A bare proxy that sends each request to the next node."""

    @classmethod
    def config(cls, port: int) -> str:
        servers = "".join(f"server {node};" for node in NODES)
        server = f"listen 127.0.0.1:{port}; location / {{ proxy_pass https://localhost; }}"
        return f"upstream localhost {{ {servers} }} server {{ {server} }}"


class Manual(Proxied):
    scheme = "https"
    passes_large_bodies = True

    @classmethod
    def config(cls, port: int) -> str:
        cls.sh(
            "openssl req -x509 -newkey rsa:2048 -nodes -keyout proxy.key -out proxy.pem"
            " -subj /CN=proxy -addext subjectAltName=IP:127.0.0.1"
            ' -addext basicConstraints=critical,CA:FALSE; cp "$QUORATE_CA_CERT" ca.pem'
        )
        os.environ["QUORATE_CA_CERT"] = str(cls.folder / "proxy.pem")
        (config,) = blocks((REPOSITORY / "docs/operate/proxies.md").read_text(), "nginx")
        local = {f"node-{n}:7400": node for n, node in enumerate(NODES, 1)}
        local |= {"listen 443": f"listen 127.0.0.1:{port}", "/etc/quorate": str(cls.folder)}
        for written, address in local.items():
            assert written in config, f"the manual no longer has `{written}`"
            config = config.replace(written, address)
        return config

    def test_limits_of_a_bare_proxy_are_lifted(self) -> None:
        self.assertTrue(self.has_upgraded())
        # curl exits 18 for a truncated response.
        self.assertEqual(self.raw_cut_reply(status=18), "first")
        (self.folder / "large").write_bytes(b"x" * (2 << 20))
        self.sh("quorate task submit -c nobody -f large")


del Proxied

if __name__ == "__main__":
    unittest.main()
