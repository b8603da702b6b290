"""Starts each system's servers on loopback, with their data in a given folder."""

import json
import os
import secrets
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

HOST = "127.0.0.1"
# Seconds that a server gets to start, and to stop.
_TIMEOUT = 60


@dataclass(frozen=True)
class Cluster:
    urls: list[str]
    token: str


@contextmanager
def quorate(folder: Path) -> Iterator[Cluster]:
    """Runs three nodes with the default settings, which fsync every write on a quorum."""
    command = [os.environ["QUORATE"], "dev", "--nodes", "3", "--data", "data", "--output", "json"]
    output = folder / "stdout"
    with _server(command, folder, is_ready=lambda: "\n" in output.read_text()):
        started = json.loads(output.read_text().splitlines()[0])
        yield Cluster(started["urls"], started["token"])


@contextmanager
def temporal(folder: Path) -> Iterator[str]:
    """Runs the development server on an SQLite file, and yields its address."""
    program, port = os.environ["TEMPORAL"], _free_port()
    address = f"{HOST}:{port}"
    command = [program, "server", "start-dev", "--headless", "--ip", HOST, "--port", str(port)]
    command += ["--db-filename", "temporal.db"]
    # SQLite's fastest mode that still fsyncs every commit.
    command += ["--sqlite-pragma", "journal_mode=WAL", "--sqlite-pragma", "synchronous=FULL"]
    # The worker receives an activity in the reply to its workflow task, and need not poll for it.
    command += ["--dynamic-config-value", "system.enableActivityEagerExecution=true"]
    command += ["--dynamic-config-value", "frontend.enableServerVersionCheck=false"]
    output = folder / "stdout"
    with _server(command, folder, is_ready=lambda: f":{port}" in output.read_text()):
        yield address


@contextmanager
def postgres(folder: Path, connections: int) -> Iterator[str]:
    """Runs one server, which fsyncs every commit by default, and yields a database URL."""
    program, port, password = Path(os.environ["POSTGRES"]), _free_port(), secrets.token_hex()
    (folder / "password").write_text(password)
    # PostgreSQL refuses to run as root.
    user = "nobody" if os.geteuid() == 0 else None
    if user:
        for path in (folder, folder / "password"):
            shutil.chown(path, user)
    initdb = [str(program.with_name("initdb")), "--pgdata=data", "--username=bench", "--no-locale"]
    initdb += ["--encoding=UTF8", "--auth=scram-sha-256", "--pwfile=password"]
    subprocess.run(initdb, cwd=folder, user=user, stdout=subprocess.DEVNULL, check=True)
    command = [str(program), "-D", "data", "-h", HOST, "-p", str(port), "-k", ""]
    # The default of 100 is left for the connections outside the pool.
    command += ["-N", str(100 + connections)]
    log = folder / "stderr"
    with _server(command, folder, lambda: "ready to accept connections" in log.read_text(), user):
        yield f"postgresql://bench:{password}@{HOST}:{port}/bench"


@contextmanager
def _server(
    command: list[str], folder: Path, is_ready: Callable[[], bool], user: str | None = None
) -> Iterator[None]:
    # A server must neither read nor change the user's contexts and settings.
    env = {name: os.environ[name] for name in ("PATH", "LD_LIBRARY_PATH") if name in os.environ}
    with (folder / "stdout").open("wb") as stdout, (folder / "stderr").open("wb") as stderr:
        process = subprocess.Popen(
            command,
            cwd=folder,
            env=env | {"HOME": str(folder)},
            user=user,
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=stderr,
            start_new_session=True,
        )
    try:
        deadline = time.monotonic() + _TIMEOUT
        while not is_ready():
            if process.poll() is not None or time.monotonic() > deadline:
                log = (folder / "stderr").read_text(errors="replace")
                raise RuntimeError(f"{command[0]} did not start:\n{log[-4000:]}")
            time.sleep(0.05)
        yield
    finally:
        # After SIGTERM, PostgreSQL would wait for its clients to disconnect.
        process.send_signal(signal.SIGINT)
        with suppress(subprocess.TimeoutExpired):
            process.wait(_TIMEOUT)
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def _free_port() -> int:
    with socket.create_server((HOST, 0)) as listener:
        return int(listener.getsockname()[1])
