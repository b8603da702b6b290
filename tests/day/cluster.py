"""Three servers as docs/operate/deployment.md sets them up, and the operator's command line."""

import asyncio
import json
import os
import tempfile
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from .options import Options
from .processes import Process, Processes
from .verdict import Verdict, Violation
from .waiting import Waits

SERVERS = 3
# These findings describe the machine that runs the test, and say nothing about the work.
_MACHINE_CHECKS = ("disk-low", "disk-slow")


@dataclass
class Server:
    """A pair of addresses, and the node that has them at present."""

    name: str
    api_address: str
    peer_address: str
    folder: Path = field(init=False)
    process: Process = field(init=False)
    id: int = field(init=False)

    @property
    def url(self) -> str:
        return f"https://{self.api_address}"


def replace_file(path: Path, text: str) -> None:
    staged = path.with_suffix(".new")
    staged.write_text(text)
    staged.replace(path)


class Cluster:
    def __init__(
        self,
        options: Options,
        home: Path,
        addresses: Sequence[str],
        processes: Processes,
        verdict: Verdict,
    ) -> None:
        self.servers = [
            Server(f"server-{index + 1}", addresses[index], addresses[SERVERS + index])
            for index in range(SERVERS)
        ]
        self.urls = ",".join(server.url for server in self.servers)
        self.ca_file = home / "ca.pem"
        self.admin_token_file = home / "admin-token"
        self.token_file = home / "token"
        self.token_name = "applications"
        # The hosts that hosted agents may reach. Set before the servers start.
        self.allowed_hosts: list[str] = []

        self._options = options
        self._home = home
        self._processes = processes
        self._verdict = verdict
        self._waits = Waits(options.hang_limit)

        inherited = ("PATH", "PYTHONPYCACHEPREFIX", "QUORATE_LOG", "RUST_BACKTRACE")
        self._env = {name: os.environ[name] for name in inherited if name in os.environ}
        self._env["HOME"] = str(home)

    def client_env(self) -> dict[str, str]:
        return self._env | {
            "PYTHONPATH": str(self._options.clients / "python/src"),
            "QUORATE_URL": self.urls,
            "QUORATE_CA_CERT": str(self.ca_file),
            "QUORATE_TOKEN_FILE": str(self.token_file),
        }

    async def create(self) -> None:
        first, *others = self.servers
        await self._start_empty(first, "--shards", str(self._options.shards))
        replace_file(self.ca_file, (first.folder / "ca.pem").read_text())
        replace_file(self.admin_token_file, (first.folder / "admin-token").read_text())

        for server in others:
            await self.join(server)
        await self.await_voters()
        replace_file(self.token_file, await self.create_token(self.token_name))

    async def join(self, server: Server) -> None:
        invitation = await self.run("cluster invite")
        await self._start_empty(server, "--join", invitation["token"])

    async def start(self, server: Server, *flags: str) -> None:
        command = [str(self._options.binary), "node", "start", "--output", "json", *flags]
        command += ["--dir", str(server.folder), "--name", server.folder.name]
        command += ["--api-listen", server.api_address, "--listen", server.peer_address]
        env = self._env | {
            # Every chat moves to disk between its turns, as a month's chats would.
            "QUORATE_CLUSTER_SESSIONS_MIB": "4KiB",
            # The default takes over an hour to fill, during which the memory grows by design.
            "QUORATE_CLUSTER_COMPLETED_TASKS_MIB": "4MiB",
            "QUORATE_PLUGINS_UNSIGNED": "true",
            "QUORATE_PLUGINS_HTTP": ",".join(self.allowed_hosts),
            "QUORATE_PLUGINS_CACHE_DIR": str(self._options.cache / "compiled"),
        }

        server.process = await self._processes.start(server.name, command, env)
        await self._waits.until(f"the start of {server.name}", server.process.has_printed, 0.1)
        server.id = json.loads(server.process.first_line)["node"]

    async def await_voters(self) -> None:
        ids = {server.id for server in self.servers}

        async def all_vote() -> bool:
            # The command exits 6 during an election.
            status = await self.run("cluster status", statuses=(0, 6))
            nodes = status["nodes"] if status else []
            voters = [set(group["voters"]) for node in nodes for group in node["groups"]]
            return len(nodes) == SERVERS and all(one == ids for one in voters)

        await self._waits.until("three voters", all_vote)

    async def create_token(self, name: str) -> str:
        created = await self.run(f"token create {name} --role worker")
        return str(created["token"])

    async def problems(self) -> list[str]:
        """Returns what `doctor` reports as problems."""
        diagnosis = await self.run("doctor", statuses=(0, 7))
        return [
            f"{finding['summary']}: {finding['cause']} [{finding['check']}]"
            for finding in diagnosis["findings"]
            if finding["severity"] == "problem" and finding["check"] not in _MACHINE_CHECKS
        ]

    async def run(self, line: str, *, statuses: Collection[int] = (0,)) -> Any:
        """Runs a command once, as the administrator and in the run's folder, and returns its JSON."""
        command = [str(self._options.binary), *line.split()]
        env = self.client_env() | {
            "QUORATE_TOKEN_FILE": str(self.admin_token_file),
            "QUORATE_OUTPUT": "json",
            # A deploy from source needs the toolchain and the interpreter.
            "XDG_CACHE_HOME": os.environ.get("XDG_CACHE_HOME") or str(Path.home() / ".cache"),
            "QUORATE_TIMEOUT": f"{self._options.hang_limit:g}",
        }

        self._verdict.log(f"$ quorate {line}")
        child = await asyncio.create_subprocess_exec(
            *command, cwd=self._home, env=env, stdin=DEVNULL, stdout=PIPE, stderr=PIPE
        )
        try:
            # The command's own timeout comes first, because its error says more.
            async with self._waits.limit(f"`quorate {line}`", planned_seconds=30):
                output, errors = await child.communicate()
        finally:
            if child.returncode is None:
                child.kill()
                await child.wait()

        printed = " ".join((errors + output).decode().split())
        outcome = f"`quorate {line}` exited with {child.returncode}: {printed[:2000]}"
        self._verdict.log(outcome)
        if child.returncode not in statuses:
            raise Violation(outcome)
        return json.loads(output) if output.strip() else None

    async def _start_empty(self, server: Server, *flags: str) -> None:
        server.folder = Path(tempfile.mkdtemp(prefix=f"{server.name}-", dir=self._home))
        await self.start(server, *flags)
