"""Starts the mock model servers and the routers on loopback."""

import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from client import Entry

HOST = "127.0.0.1"
NODES = 3
# Seconds that a program gets to start. A debug build compiles a policy slowly.
_TIMEOUT = 180
# More than the requests that a replay has in flight, so that no proxy makes a request wait.
_PROXY_SLOTS = 256

_NGINX_CONFIG = """
daemon off;
master_process off;
pid nginx.pid;
events {{ worker_connections 8192; }}
http {{
    access_log off;
    client_body_buffer_size 1m;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    scgi_temp_path scgi;
    uwsgi_temp_path uwsgi;
    keepalive_requests 1000000;
    upstream model {{
        server {upstream};
        keepalive 8;
        keepalive_requests 1000000;
    }}
    server {{
        listen {address};
        location / {{
            proxy_pass http://model;
            proxy_http_version 1.1;
            proxy_set_header Connection "";
            proxy_buffering off;
        }}
    }}
}}
"""


class StartError(Exception):
    """A program did not start."""


class Processes:
    """Programs that share a temporary folder, and are killed when `stack` closes."""

    def __init__(self, stack: ExitStack) -> None:
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-llm-")))
        self._stack = stack
        self._logs: dict[subprocess.Popen[bytes], Path] = {}
        self._commands: dict[int, tuple[str, ...]] = {}
        # A program must neither read nor change the user's contexts, and must download nothing.
        self._env = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.folder),
            "HF_HUB_OFFLINE": "1",
            "PYTHONDONTWRITEBYTECODE": "1",
        }

    def start(self, *command: str) -> Path:
        """Starts a program, and returns the file of its standard output."""
        output = self.folder / f"{len(self._logs)}.out"
        log = output.with_suffix(".log")
        with output.open("wb") as stdout, log.open("wb") as stderr:
            process = subprocess.Popen(
                command,
                cwd=self.folder,
                env=self._env,
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
                start_new_session=True,
            )

        self._logs[process] = log
        self._commands[process.pid] = command
        self._stack.callback(_kill, process)
        return output

    def run(self, *command: str) -> Any:
        """Runs a program to its end, and returns its output as JSON."""
        done = subprocess.run(command, env=self._env, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise StartError(f"`{' '.join(command)}` failed:\n{done.stderr}")
        return json.loads(done.stdout)

    def cpu_seconds(self) -> dict[tuple[str, ...], float]:
        """The CPU time that each program and its descendants have used so far, by its command."""
        return {command: _cpu_seconds(pid) for pid, command in self._commands.items()}

    def rss_bytes(self) -> int:
        """The memory of all programs and their descendants."""
        family = [member for pid in self._commands for member in _family(pid)]
        pages = sum(int((member / "statm").read_text().split()[1]) for member in family)
        return pages * os.sysconf("SC_PAGE_SIZE")

    def first_line(self, output: Path) -> Any:
        """Waits for the first line that a program prints, and returns it as JSON."""
        self.wait_until("a program's first line", lambda: "\n" in output.read_text())
        return json.loads(output.read_text().splitlines()[0])

    def wait_until(self, what: str, is_ready: Callable[[], bool]) -> None:
        deadline = time.monotonic() + _TIMEOUT
        while not is_ready():
            for process, log in self._logs.items():
                if process.poll() is not None:
                    raise StartError(f"{process.args!r} has exited:\n{log.read_text()[-4000:]}")
            if time.monotonic() > deadline:
                raise StartError(f"waited {_TIMEOUT} s for {what}")
            time.sleep(0.1)


def model_servers(processes: Processes, count: int, speed_up: float) -> list[str]:
    """Starts servers with empty caches, and returns their URLs."""
    script = Path(__file__).with_name("model_servers.py")
    output = processes.start(sys.executable, str(script), str(count), str(speed_up))
    urls: list[str] = processes.first_line(output)
    return urls


def program(binary: Path | None) -> str:
    return str(binary.resolve()) if binary else os.environ["QUORATE"]


def cluster(processes: Processes, binary: Path | None) -> tuple[list[str], str]:
    """Starts three nodes, and returns their URLs and a token."""
    command = [program(binary), "dev", "--nodes", str(NODES), "--data", "data", "--output", "json"]
    started = processes.first_line(processes.start(*command))
    return started["urls"], started["token"]


def quorate(
    processes: Processes, upstreams: Sequence[str], policy: str | None, binary: Path | None = None
) -> list[Entry]:
    """Starts three nodes and a proxy for each upstream. Proxy `i` connects to node `i % 3`."""
    executable = program(binary)
    urls, token = cluster(processes, binary)

    for index, upstream in enumerate(upstreams):
        command = [executable, "agent", "proxy", upstream, "--url", urls[index % NODES]]
        command += ["--token", token, "--capability", "llm", "--name", f"model-{index}"]
        processes.start(*command, "--slots", str(_PROXY_SLOTS))

    if policy:
        command = [executable, "policy", "apply", policy, "--capability", "llm"]
        processes.run(*command, "--timeout", str(_TIMEOUT), "--output", "json")

    def has_all_proxies(url: str) -> bool:
        listed = _get(f"{url}/v1/agents?capability=llm", token)
        return listed is not None and len(json.loads(listed)["agents"]) == len(upstreams)

    processes.wait_until("the proxies", lambda: all(map(has_all_proxies, urls)))
    return [Entry(f"{url}/v1/http/llm", token) for url in urls]


def sglang_routers(processes: Processes, upstreams: Sequence[str], count: int) -> list[Entry]:
    """Starts routers that share nothing, with the default settings of the cache-aware policy."""
    ports = _free_ports(2 * count)
    for port, metrics_port in zip(ports[:count], ports[count:], strict=True):
        command = [sys.executable, "-m", "sglang_router.launch_router", "--policy", "cache_aware"]
        command += ["--host", HOST, "--port", str(port), "--log-level", "warn"]
        command += ["--prometheus-host", HOST, "--prometheus-port", str(metrics_port)]
        processes.start(*command, "--worker-urls", *upstreams)

    def has_all_workers(url: str) -> bool:
        listed = _get(f"{url}/workers")
        workers = json.loads(listed)["workers"] if listed else []
        return sum(worker["is_healthy"] for worker in workers) == len(upstreams)

    urls = [f"http://{HOST}:{port}" for port in ports[:count]]
    processes.wait_until("sglang-router", lambda: all(map(has_all_workers, urls)))
    return [Entry(url) for url in urls]


def nginx(processes: Processes, upstream: str) -> Entry:
    """Starts one process that keeps its connections open, and does not buffer replies."""
    address = f"{HOST}:{_free_ports(1)[0]}"
    config = processes.folder / "nginx.conf"
    upstream = upstream.removeprefix("http://")
    config.write_text(_NGINX_CONFIG.format(address=address, upstream=upstream))

    binary = os.environ["NGINX_BINARY"]
    processes.start(binary, "-p", str(processes.folder), "-c", str(config), "-e", "stderr")
    processes.wait_until("nginx", lambda: _get(f"http://{address}/health") is not None)
    return Entry(f"http://{address}")


def _get(url: str, token: str | None = None) -> bytes | None:
    """Returns the body, or `None` if the server is not ready."""
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(urllib.request.Request(url, headers=headers), timeout=10) as response:
            return bytes(response.read())
    except OSError:
        return None


def _family(pid: int) -> list[Path]:
    """The folders in /proc of a process, and of its descendants that still run."""
    process = Path(f"/proc/{pid}")
    children = []
    for thread in process.glob("task/*/children"):
        with suppress(FileNotFoundError):
            children += thread.read_text().split()
    return [process, *(member for child in children for member in _family(int(child)))]


def _cpu_seconds(pid: int) -> float:
    ticks = 0
    for member in _family(pid):
        # The program's name may hold spaces. The user and system times are the 14th and 15th fields.
        user, system = (member / "stat").read_text().rpartition(")")[2].split()[11:13]
        ticks += int(user) + int(system)
    return ticks / os.sysconf("SC_CLK_TCK")


def _free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server((HOST, 0))) for _ in range(count)]
        return [listener.getsockname()[1] for listener in listeners]


def _kill(process: subprocess.Popen[bytes]) -> None:
    # `quorate dev` stops its nodes on SIGTERM.
    process.terminate()
    with suppress(subprocess.TimeoutExpired):
        process.wait(10)
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
