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
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

HOST = "127.0.0.1"
# Seconds that a server gets to start, and to stop.
_TIMEOUT = 60
_RESTATE_NODES = 3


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


@dataclass(frozen=True)
class Restate:
    admin: str
    ingresses: list[str]


@contextmanager
def restate(folder: Path) -> Iterator[Restate]:
    """Runs three nodes with one partition, which fsync every record on two of them."""
    ports = _free_ports(3 * _RESTATE_NODES)
    peers, admins, ingresses = (ports[kind::3] for kind in range(3))
    command = [os.environ["RESTATE"], "--config-file", "restate.toml"]

    with ExitStack() as stack:
        for index, port in enumerate(peers):
            home = folder / f"node-{index}"
            home.mkdir()
            config = _restate_config(index, peers, admins[index], ingresses[index])
            (home / "restate.toml").write_text(config)
            # Without its quorum, the last node would not finish a graceful shutdown.
            server = _server(command, home, partial(_is_listening, port), stop=signal.SIGKILL)
            stack.enter_context(server)
        yield Restate(url_of(admins[0]), [url_of(port) for port in ingresses])


def _restate_config(index: int, peers: list[int], admin: int, ingress: int) -> str:
    def listen(port: int) -> str:
        return f'bind-address = "{HOST}:{port}"\nadvertised-address = "{url_of(port)}"'

    return f"""
node-name = "node-{index + 1}"
auto-provision = {json.dumps(index == 0)}
default-num-partitions = 1
default-replication = 2
disable-telemetry = true
log-filter = "warn"
listen-mode = "tcp"
bind-ip = "{HOST}"
advertised-host = "{HOST}"
{listen(peers[index])}

[metadata-client]
addresses = {json.dumps([url_of(port) for port in peers])}

[admin]
{listen(admin)}

[ingress]
{listen(ingress)}
"""


@contextmanager
def temporal(folder: Path) -> Iterator[str]:
    """Runs the development server on an SQLite file, and yields its address."""
    program, port = os.environ["TEMPORAL"], free_port()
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
    program, port, password = Path(os.environ["POSTGRES"]), free_port(), secrets.token_hex()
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
    command: list[str],
    folder: Path,
    is_ready: Callable[[], bool],
    user: str | None = None,
    # After SIGTERM, PostgreSQL would wait for its clients to disconnect.
    stop: signal.Signals = signal.SIGINT,
) -> Iterator[None]:
    # A server must neither read nor change the user's contexts and settings.
    env = {name: os.environ[name] for name in ("PATH", "LD_LIBRARY_PATH") if name in os.environ}
    with (folder / "stdout").open("wb") as stdout, (folder / "stderr").open("wb") as stderr:
        process = subprocess.Popen(
            command,
            cwd=folder,
            env=env | {"HOME": str(folder), "DO_NOT_TRACK": "true"},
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
        process.send_signal(stop)
        with suppress(subprocess.TimeoutExpired):
            process.wait(_TIMEOUT)
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def url_of(port: int) -> str:
    return f"http://{HOST}:{port}"


def free_port() -> int:
    return _free_ports(1)[0]


def _free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server((HOST, 0))) for _ in range(count)]
        return [listener.getsockname()[1] for listener in listeners]


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0
