"""The servers and the three nodes that all tests share."""

import json
import os
import subprocess
from functools import cache
from pathlib import Path

import network
from dev_node import compile_cache
from network import INSIDE, NODE, PEER, PEER_API, PRIVATE, PUBLIC
from with_cluster import until

from servers import Certificate, Listener, Proxy, Resolver, greet, web

QUORATE = os.environ["QUORATE_BIN"]
HOME = Path(os.environ["EGRESS_HOME"])


class Cluster:
    """`main` and `proxied` run in the inner namespace. `peer` runs in the outer, and allows no host."""

    def __init__(self) -> None:
        network.create(HOME)
        self._start_servers()

        self._env = {name: it for name, it in os.environ.items() if not name.startswith("QUORATE_")}
        self._env |= {
            "QUORATE_CONTEXT": str(HOME / "context.json"),
            "QUORATE_PLUGINS_UNSIGNED": "true",
            "QUORATE_PLUGINS_CACHE_DIR": str(compile_cache()),
            "SSL_CERT_FILE": str(self.authority.file),
        }
        self._env = {name: it for name, it in self._env.items() if "proxy" not in name.lower()}
        self._start_nodes()

    def _start_servers(self) -> None:
        self.resolver = Resolver()
        self.resolver.answer("www.test", [PUBLIC])
        self.resolver.answer("peer.test", [PEER])
        self.resolver.answer("wiki.test", [PRIVATE])
        self.resolver.answer("db.test", [PRIVATE])

        self.authority = Certificate(HOME / "authority", "Authority")
        site = Certificate(HOME / "site", "site", self.authority, "subjectAltName=DNS:www.test")

        self.web = Listener(80, web)
        Listener(443, web).tls = site.context()
        self.proxy = Proxy(3128)
        self.database = Listener(5432, greet)
        self.secured = Listener(5433, greet)
        self.forbidden = Listener(5434, greet)

    def _start_nodes(self) -> None:
        self._start(
            INSIDE,
            "main",
            ["--advertise", NODE],
            PLUGINS_HTTP="public,wiki.test,public/",
            PLUGINS_TCP="db.test:5432,db.test:5433,*.db.test:5432",
        )
        invite = ["cluster", "invite", "--role=worker", "--unrestricted", "--uses=2", "-o", "json"]
        token = json.loads(until("the first node", lambda: self.run(*invite)))["token"]

        ports = ["--listen", "0.0.0.0:7411", "--api-listen", "0.0.0.0:7410"]
        self._start(
            INSIDE,
            "proxied",
            ["--join", token, "--advertise", NODE, *ports],
            PLUGINS_HTTP="public",
            PLUGINS_HTTP_PROXY=f"http://ann:secret@{PRIVATE}:3128",
        )
        self._start(
            [],
            "peer",
            ["--join", token, "--advertise", "peer.test"],
            API_ADVERTISE=f"https://{PEER_API}:7400",
        )

        def are_up() -> bool:
            status = self.run("member", "ls", "-o", "json")
            return PEER_API in status and ":7410" in status

        until("the other nodes", are_up)

    def _start(self, place: list[str], name: str, flags: list[str], **settings: str) -> None:
        line = [*place, QUORATE, "node", "start", f"--dir={HOME / name}", f"--name={name}", *flags]
        env = self._env | {f"QUORATE_{key}": value for key, value in settings.items()}
        with (HOME / f"{name}.log").open("w") as log:
            # The end of the PID namespace stops the node.
            nodes.append(subprocess.Popen(line, env=env, stdout=log, stderr=log))

    def run(self, *arguments: str) -> str:
        """Runs the CLI beside the node `main`."""
        line = [*INSIDE, QUORATE, *arguments]
        done = subprocess.run(line, check=False, env=self._env, capture_output=True, text=True)
        if done.returncode:
            error = subprocess.CalledProcessError(done.returncode, line, done.stdout, done.stderr)
            error.add_note(done.stderr)
            raise error
        return done.stdout


nodes: list[subprocess.Popen[bytes]] = []


@cache
def cluster() -> Cluster:
    return Cluster()


class Probe:
    """A deployment of probe.py, in a namespace of its own."""

    def __init__(self, namespace: str, *flags: str, node: str = "main") -> None:
        self._namespace = namespace
        self.deploy(f"--on=name={node}", *flags)

    def run(self, *arguments: str) -> str:
        return cluster().run(*arguments, f"--namespace={self._namespace}")

    def deploy(self, *flags: str) -> None:
        self.run("agent", "deploy", str(HOME / "probe.wasm"), "--timeout=30m", *flags)

    def fetch(self, url: str) -> str:
        return self._call("fetch", url)

    def connect(self, host: str, port: int, **tls: object) -> str:
        return self._call("connect", json.dumps({"host": host, "port": port, **tls}))

    def _call(self, capability: str, input: str) -> str:
        return self.run("call", capability, "--input", input, "--timeout=2m").strip()

    def await_log(self, text: str) -> None:
        until(f"{text!r} in the log", lambda: text in self.run("agent", "logs", "probe"))

    def await_refusal(self, text: str) -> None:
        until(f"the refusal {text!r}", lambda: text in self.run("agent", "deployments", "probe"))
