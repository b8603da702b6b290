"""Runs Debian's nginx in front of a cluster."""

import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or Path(__file__).resolve().parents[2] / "target")
START_TIMEOUT_SECONDS = 60

MAIN_CONFIG = """
daemon off;
master_process off;
pid nginx.pid;
events {{ worker_connections {connections}; }}
http {{
    access_log access.log;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    {servers}
}}
"""
# The default, which `events {}` gives.
CONNECTIONS = 512
# Apart from the sizes of blobs and tokens, these are the defaults: HTTP/1.0 to the node, and no upgrade.
BARE_SERVER = """
server {{
    listen 127.0.0.1:{port};
    client_max_body_size 0;
    large_client_header_buffers 4 32k;
    location / {{ proxy_pass {url}; }}
}}
"""


def binary() -> Path:
    """nginx is unpacked, not installed, because installing its package starts a service."""
    folder = TARGET.resolve() / "proxy"
    program = folder / "usr/sbin/nginx"
    if not program.exists():
        folder.mkdir(parents=True, exist_ok=True)
        subprocess.run(["apt-get", "download", "-qq", "nginx"], cwd=folder, check=True)
        [package] = folder.glob("nginx_*.deb")
        subprocess.run(["dpkg-deb", "--extract", package, folder], check=True)
    return program


@contextmanager
def running(
    folder: Path, servers: str, port: int, connections: int = CONNECTIONS
) -> Iterator[None]:
    """Runs nginx in `folder`, once it listens at `port`."""
    (folder / "nginx.conf").write_text(MAIN_CONFIG.format(servers=servers, connections=connections))
    line: list[str | Path] = [binary(), "-p", folder, "-c", "nginx.conf", "-e", "error.log"]

    with subprocess.Popen(line) as process:
        try:
            deadline = time.monotonic() + START_TIMEOUT_SECONDS
            while not _is_listening(port):
                is_starting = process.poll() is None and time.monotonic() < deadline
                assert is_starting, (folder / "error.log").read_text()
                time.sleep(0.05)
            yield
        finally:
            process.terminate()


@contextmanager
def dropping_upgrades(urls: list[str], workers: int) -> Iterator[list[int]]:
    """Yields a port for each URL. Each of so many workers gets the connections of a default nginx."""
    with ExitStack() as unused:
        listeners = [unused.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in urls]
        ports = [listener.getsockname()[1] for listener in listeners]

    pairs = zip(ports, urls, strict=True)
    servers = "".join(BARE_SERVER.format(port=port, url=url) for port, url in pairs)
    with (
        tempfile.TemporaryDirectory() as folder,
        running(Path(folder), servers, ports[-1], CONNECTIONS * workers),
    ):
        yield ports


def _is_listening(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False
