"""Servers with default settings, set up, replaced and restored as docs/operate describes."""

import json
import os
import shutil
import socket
import subprocess
import threading
import time
import urllib.request
from dataclasses import dataclass
from pathlib import Path
from typing import Any

# The longest that any step of the operator may take.
TIMEOUT_SECONDS = 900


def _free_address() -> str:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{probe.getsockname()[1]}"


@dataclass
class Server:
    folder: Path
    process: subprocess.Popen[bytes]
    id: int
    url: str

    def disk_bytes(self) -> int:
        usage = subprocess.run(
            ["du", "-sk", self.folder / "data"], capture_output=True, check=False
        )
        return int(usage.stdout.split()[0]) << 10

    def anonymous_bytes(self) -> int:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.partition("RssAnon:")[2].split()[0]) << 10

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Cluster:
    def __init__(self, binary: Path, home: Path) -> None:
        self.servers: list[Server] = []
        self.token = ""
        self._binary = binary
        self._home = home
        self._founded = 0
        self._peak = 0
        self._env = {"PATH": os.environ["PATH"], "HOME": str(home)}
        threading.Thread(target=self._watch_memory, daemon=True).start()

    def client_env(self) -> dict[str, str]:
        urls = ",".join(server.url for server in self.servers)
        return self._env | {"QUORATE_URL": urls, "QUORATE_TOKEN": self.token}

    def take_peak(self) -> int:
        """The most anonymous memory that any server has had since the last call."""
        peak, self._peak = self._peak, 0
        return peak

    def create(self) -> None:
        first = self._start(self._new_folder())
        self.token = (first.folder / "admin-token").read_text().strip()
        shutil.copy(first.folder / "secret", self._home / "secret")
        self._grow()

    def replace_first(self) -> None:
        lost = self.servers.pop(0)
        lost.kill()
        shutil.rmtree(lost.folder)

        self._join()
        self.run("cluster", "member", "remove", str(lost.id))
        self._await_voters()

    def restart(self) -> None:
        """Kills each server in turn, and starts it again."""
        for server in list(self.servers):
            self.servers.remove(server)
            server.kill()
            self._start(server.folder)
            self._await_voters()

    def restore(self) -> None:
        backup = str(self._home / "backup")
        self.run("cluster", "backup", backup)
        self.kill()
        for server in self.servers:
            shutil.rmtree(server.folder)
        self.servers.clear()

        folder = self._new_folder()
        self._start(folder, "--secret-file", str(self._home / "secret"))
        self.servers.pop().kill()
        shutil.rmtree(folder / "data")
        self.run("cluster", "restore", backup, "-f", str(folder / "node.toml"))
        self._start(folder)
        self._grow()

    def kill(self) -> None:
        for server in self.servers:
            server.kill()

    def metric(self, server: Server, name: str) -> float:
        request = urllib.request.Request(f"{server.url}/metrics")
        request.add_header("Authorization", f"Bearer {self.token}")
        with urllib.request.urlopen(request) as response:
            samples = [line.split() for line in response.read().decode().splitlines()]
        return sum(float(line[-1]) for line in samples if line and line[0].split("{")[0] == name)

    def run(self, *arguments: str, statuses: tuple[int, ...] = (0,)) -> Any:
        env = self.client_env() | {"QUORATE_TIMEOUT": str(TIMEOUT_SECONDS)}
        command = [str(self._binary), "--output", "json", *arguments]
        done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
        if done.returncode not in statuses:
            raise RuntimeError(f"`quorate {' '.join(arguments)}` failed: {done.stderr}")
        return json.loads(done.stdout) if done.stdout.strip() else None

    def _new_folder(self) -> Path:
        self._founded += 1
        return self._home / f"server-{self._founded}"

    def _start(self, folder: Path, *flags: str) -> Server:
        command = [str(self._binary), "node", "start", "--output", "json", "--dir", str(folder)]
        if not folder.exists():
            command += ["--name", folder.name, "--listen", _free_address()]
            command += ["--api-listen", _free_address()]
        env = self._env | {"QUORATE_API_TLS": "false"}
        with open(self._home / f"{folder.name}.log", "a") as log:
            process = subprocess.Popen(
                [*command, *flags], env=env, stdout=subprocess.PIPE, stderr=log
            )

        assert process.stdout
        line = process.stdout.readline()
        if not line:
            raise RuntimeError(f"{folder.name} did not start; see its log")
        started = json.loads(line)
        server = Server(folder, process, started["node"], started["api"])
        self.servers.append(server)
        return server

    def _join(self) -> None:
        self._start(self._new_folder(), "--join", self.run("cluster", "invite")["token"])

    def _grow(self) -> None:
        while len(self.servers) < 3:
            self._join()
        self._await_voters()

    def _await_voters(self) -> None:
        ids = {server.id for server in self.servers}
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            # The command exits 6 during an election.
            status = self.run("cluster", "status", statuses=(0, 6)) or {"nodes": []}
            voters = [set(group["voters"]) for node in status["nodes"] for group in node["groups"]]
            if len(status["nodes"]) == len(ids) and all(one == ids for one in voters):
                return
            time.sleep(0.5)
        raise RuntimeError("the servers have not all become voters")

    def _watch_memory(self) -> None:
        while True:
            for server in list(self.servers):
                try:
                    self._peak = max(self._peak, server.anonymous_bytes())
                except (OSError, IndexError):
                    # The server has just been killed.
                    continue
            time.sleep(0.05)
