"""PostgreSQL and Redis on loopback, with certificates from an authority of their own."""

import os
import shutil
import signal
import socket
import subprocess
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from with_cluster import reserve_addresses, until

# The certificates are for this name only, so `127.0.0.1` is a wrong name for the same servers.
HOST = "localhost"
USER = "shop"
PASSWORD = "correct-horse-battery"


class Certificates:
    """`ca.pem` has signed `server.pem` and `client.pem`. `stranger.pem` has signed neither."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        for name in ("ca", "stranger"):
            self._create(name, "-addext", "keyUsage=critical,keyCertSign")

        leaf = ["-CA", "ca.pem", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE"]
        self._create("server", *leaf, "-addext", f"subjectAltName=DNS:{HOST}")
        self._create("client", *leaf, "-addext", "extendedKeyUsage=clientAuth")

    def _create(self, name: str, *options: str) -> None:
        line = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-noenc", "-days", "2"]
        line += ["-subj", f"/O=Tests/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.pem"]
        subprocess.run([*line, *options], cwd=self.folder, capture_output=True, check=True)

    def read(self, name: str) -> str:
        return (self.folder / name).read_text().strip()


class Server:
    stop_signal = signal.SIGTERM

    def __init__(self, folder: Path, command: list[str]) -> None:
        self._folder = folder
        self._command = command
        self._log = folder / f"{command[0]}.log"
        self._options: dict[str, Any] = {}
        self._process: subprocess.Popen[bytes] | None = None

    def is_ready(self) -> bool:
        raise NotImplementedError

    def start(self) -> None:
        with self._log.open("a") as log:
            process = self._process = subprocess.Popen(
                self._command, cwd=self._folder, stdout=log, stderr=log, **self._options
            )
        until(self._command[0], lambda: process.poll() is not None or self.is_ready())
        assert process.returncode is None, self._log.read_text()

    def stop(self) -> None:
        if self._process:
            self._process.send_signal(self.stop_signal)
            self._process.wait()

    def restart(self) -> None:
        """Breaks every connection, and keeps the data."""
        self.stop()
        self.start()


class Postgres(Server):
    """One port serves with and without TLS. The password is checked with SCRAM."""

    # The default signal would wait for the clients to leave.
    stop_signal = signal.SIGINT

    def __init__(self, folder: Path, port: int) -> None:
        settings = {
            "listen_addresses": "127.0.0.1",
            "port": port,
            "unix_socket_directories": "",
            "max_connections": 300,
            "fsync": "off",
            "ssl": "on",
            "ssl_cert_file": folder / "server.pem",
            "ssl_key_file": folder / "server.key",
        }
        flags = [f"--{name}={value}" for name, value in settings.items()]
        super().__init__(folder, ["postgres", "-D", "postgres", *flags])
        self.port = port

        # PostgreSQL refuses to run as root. Its programs may be in a folder that only root can enter.
        if os.geteuid() == 0:
            self._options = {"user": "nobody"}
            for path in (folder, folder / "server.key"):
                shutil.chown(path, "nobody")

        (folder / "password").write_text(PASSWORD)
        line = ["initdb", "-D", "postgres", f"--username={USER}", "--pwfile=password"]
        line += ["--auth=scram-sha-256", "--encoding=UTF8", "--no-locale", "--no-sync"]
        subprocess.run(line, cwd=folder, stdout=subprocess.DEVNULL, check=True, **self._options)

    def is_ready(self) -> bool:
        return self.query("SELECT 1") == "1"

    def query(self, sql: str) -> str:
        url = f"postgresql://{USER}:{PASSWORD}@127.0.0.1:{self.port}/postgres"
        line = ["psql", "--no-psqlrc", "--no-align", "--tuples-only", "--command", sql, url]
        return subprocess.run(line, capture_output=True, text=True, check=True).stdout.strip()


class Redis(Server):
    """`tls_port` asks for a client's certificate, but does not insist."""

    def __init__(self, folder: Path, port: int, tls_port: int) -> None:
        settings = {
            "bind": "127.0.0.1",
            "port": port,
            "requirepass": PASSWORD,
            "appendonly": "yes",
            "appendfsync": "no",
            "tls-port": tls_port,
            "tls-cert-file": "server.pem",
            "tls-key-file": "server.key",
            "tls-ca-cert-file": "ca.pem",
            "tls-auth-clients": "optional",
        }
        flags = [word for name, value in settings.items() for word in (f"--{name}", str(value))]
        super().__init__(folder, ["redis-server", *flags])
        self.port = port
        self.tls_port = tls_port

    def is_ready(self) -> bool:
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.port)):
            return self.command("PING") == "PONG"
        return False

    def command(self, *words: str) -> str:
        line = ["redis-cli", "-p", str(self.port), "--raw", *words]
        env = os.environ | {"REDISCLI_AUTH": PASSWORD}
        return subprocess.check_output(line, env=env, text=True).strip()


class Databases:
    """Both servers run until `stack` closes."""

    def __init__(self, stack: ExitStack) -> None:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-databases-")))
        ports = [int(address.partition(":")[2]) for address in reserve_addresses(5, stack)]

        self.certificates = Certificates(folder)
        self.postgres = Postgres(folder, ports[0])
        self.redis = Redis(folder, ports[1], ports[2])
        # Nothing listens on these, and the rules allow only the first.
        self.closed_port = ports[3]
        self.forbidden_port = ports[4]

        for server in (self.postgres, self.redis):
            stack.callback(server.stop)
            server.start()

    def rules(self) -> list[str]:
        """The values of `--tcp` for each port, under the right name and a wrong one."""
        ports = [self.postgres.port, self.redis.port, self.redis.tls_port, self.closed_port]
        return [f"{host}:{port}" for host in (HOST, "127.0.0.1") for port in ports]

    def variables(self) -> dict[str, str]:
        """What a worker needs, except the password."""
        return {
            "DB_HOST": HOST,
            "DB_USER": USER,
            "POSTGRES_PORT": str(self.postgres.port),
            "REDIS_PORT": str(self.redis.port),
            "REDIS_TLS_PORT": str(self.redis.tls_port),
            "CLOSED_PORT": str(self.closed_port),
            "CA_PEM": self.certificates.read("ca.pem"),
            "STRANGER_PEM": self.certificates.read("stranger.pem"),
            "CLIENT_PEM": self.certificates.read("client.pem"),
            "CLIENT_KEY": self.certificates.read("client.key"),
        }
