"""Tokens and CA certificates that are replaced while a program runs."""

import json
import shutil
import subprocess
from functools import partial
from pathlib import Path

from with_cluster import NODES, Cluster, until

from ..api import Api, expect
from ..faults import Fault, Request, problem
from ..table import NO_CREDENTIALS, case, cluster_case
from ..trial import Trial, Worker


class Mount:
    """A token and a CA, which are replaced by swapping a link, as Kubernetes does with a secret."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster = cluster
        self._name = name
        self._version = 0
        self._link = cluster.home / name
        self.token = self._link / "token"
        self.ca = self._link / "ca.pem"
        self.env = {
            "QUORATE_URL": ",".join(cluster.urls),
            "QUORATE_TOKEN": "",
            "QUORATE_TOKEN_FILE": str(self.token),
            "QUORATE_CA_CERT": str(self.ca),
            "QUORATE_CONTEXT": str(cluster.home / "none"),
        }
        self.prepare()
        self.publish()

    def prepare(self, encoding: str = "utf-8") -> None:
        """Writes a new token and the current CA, with Windows line endings, beside those in use."""
        self._version += 1
        self._next = self._cluster.home / f"{self._name}-{self._version}"
        self._next.mkdir()

        created = self._cluster.run("token", "create", self._next.name, "--role", "worker")
        token = json.loads(created)["token"]
        ca = Path(self._cluster.settings["QUORATE_CA_CERT"]).read_text()
        (self._next / "token").write_text(f"{token}\n", encoding, newline="\r\n")
        (self._next / "ca.pem").write_text(ca, encoding, newline="\r\n")

    def publish(self) -> None:
        link = self._link.with_suffix(".new")
        link.symlink_to(self._next)
        link.replace(self._link)

    def revoke(self) -> None:
        self._cluster.run("token", "revoke", self._link.readlink().name)


class Program:
    """A worker with a long task, which holds a lock and watches a key."""

    def __init__(self, t: Trial, env: dict[str, str]) -> None:
        self.t = t
        self.worker = start_worker(t, env)
        self.long = t.start()
        self.long.do("hold")

    def await_warning(self, path: Path) -> None:
        """Waits until the worker has been refused, and has named the file that it waits for."""
        self.t.until(f"a warning about {path}", lambda: str(path) in self.worker.log())

    def assert_working(self, key: str) -> None:
        path = f"/v1/kv/{key}?namespace={self.t.namespace}"
        self.t.api.send("PUT", path, b"1", "text/plain")
        # A write that the suite had to repeat is seen twice.
        self.t.until(f"a change of {key}", lambda: self.long.receive() == key)
        self.t.complete(self.t.start())


def start_worker(t: Trial, env: dict[str, str]) -> Worker:
    t.env |= env
    return t.worker(QUORATE_URL=env["QUORATE_URL"])


def start_command(t: Trial, name: str, env: dict[str, str], *arguments: str) -> Worker:
    command = Worker(name, [t.cluster.quorate, *arguments], env, t.cluster.home / f"{name}.log")
    t.cleanup.callback(command.close)
    return command


def await_output(t: Trial, command: Worker, text: str) -> None:
    def has_printed() -> bool:
        status = command.process.poll()
        assert status is None, f"{command.name} exited with {status}: {command.log()}"
        return text in command.log()

    t.until(f"{command.name} to print {text}", has_printed)


def rotate(cluster: Cluster, trials: list[Trial]) -> None:
    """Replaces the CA and the admin token, and gives them to the suite's own clients."""
    line = [cluster.quorate, "cluster", "secret", "rotate", "--all", "--timeout", "120"]
    rotated = subprocess.run(line, env=cluster.env, capture_output=True, check=False)
    assert rotated.returncode == 0, rotated.stderr

    cluster.settings["QUORATE_TOKEN"] = (cluster.home / "n0/admin-token").read_text().strip()
    for t in trials:
        t.api = Api(cluster, t.timeout)
        t.cleanup.callback(t.api.close)


def restart(cluster: Cluster, index: int) -> None:
    cluster.nodes[index].terminate()
    cluster.nodes[index].wait()
    cluster.start(index)
    until("the node", partial(cluster.run, "task", "ls", "--url", cluster.urls[index]))


@cluster_case
def workers_outlive_a_new_token_a_rotation_and_restarts(
    cluster: Cluster, trials: list[Trial]
) -> None:
    mount = Mount(cluster, "mount")
    programs = [Program(t, mount.env) for t in trials]

    # These have no files, and depend on the context that the rotation updates.
    others = [Trial(cluster, t.subject, t.timeout) for t in trials if t.language != "rust"]
    first = trials[0]
    for t in others:
        first.cleanup.push(t.cleanup)
        start_worker(t, dict.fromkeys(cluster.settings, ""))
        t.complete(t.start())

    followed = programs[0].long.id
    context = cluster.env | {"QUORATE_NAMESPACE": first.namespace}
    commands = [
        start_command(first, name, env, "task", "watch", followed, "--timeout", "1h")
        for name, env in [("with-files", first.env), ("with-context", context)]
    ]
    for command in commands:
        await_output(first, command, followed)

    # The token ends before its successor arrives, and results are reported in between.
    finishing = [t.start() for t in trials]
    mount.prepare("utf-8-sig")
    mount.revoke()
    mount.token.write_text("qtok1-half")
    for program, job in zip(programs, finishing, strict=True):
        job.finish()
        job.await_stop()
        program.await_warning(mount.token)
    mount.publish()
    for program, job in zip(programs, finishing, strict=True):
        expect(program.t.result(job.id), b"done")
        program.assert_working("held/token")

    # Open connections hide the new CA until the servers restart.
    rotate(cluster, trials + others)
    mount.prepare("utf-8-sig")
    mount.publish()
    for index in range(NODES):
        restart(cluster, index)

    for program in programs:
        program.assert_working("held/last")
        expect(program.long.receive(), {"lost": False})
        program.t.complete(program.long)
    for t in others:
        t.complete(t.start())
    for command in commands:
        assert command.process.wait(first.timeout) == 0, command.log()


@case(hosted=NO_CREDENTIALS)
def late_ca_is_awaited(t: Trial) -> None:
    mount = Mount(t.cluster, t.namespace)
    worker = start_worker(t, mount.env)
    t.complete(t.start())

    # An open stream needs no certificate, but a blob does.
    size = 70_000
    t.serve(lambda job: job.send("return", ["zeros", size]))
    mount.prepare()
    shutil.copy(Path(__file__).with_name("other-ca.pem"), mount.ca)

    # A worker keeps a file's content for a second, so its first uploads may use the old CA.
    uploading = t.submit()

    def has_warned() -> bool:
        nonlocal uploading
        if t.task(uploading).get("finished"):
            uploading = t.submit()
        return str(mount.ca) in worker.log()

    t.until("a warning", has_warned)

    mount.ca.write_text(mount.ca.read_text()[:100])
    waiting = t.submit()
    mount.publish()
    expect(t.result(waiting, attempts=None), bytes(size))


@case(hosted=NO_CREDENTIALS)
def wrong_token_file_ends_a_new_worker(t: Trial) -> None:
    path = t.cluster.home / f"{t.namespace}.token"
    # The last one is as long as a JWT with many groups.
    for content in (None, "\n", "wrong" * 3_000):
        if content:
            path.write_text(content)

        worker = t.worker(QUORATE_TOKEN="", QUORATE_TOKEN_FILE=str(path))
        expect(t.exit_status(worker), 1)
        assert str(path) in worker.log()
    # A worker may ask each node once, with its registration or with the upgrade of its stream.
    assert 1 <= t.proxy.http_requests <= len(t.proxy.urls) * (2 if t.subject.posts else 1)


@case(hosted=NO_CREDENTIALS)
def refused_call_is_not_repeated(t: Trial) -> None:
    """A node also answers 401 if the token ends while the call runs."""
    path = t.cluster.home / f"{t.namespace}.token"
    path.write_text(t.env["QUORATE_TOKEN"])
    t.worker(QUORATE_TOKEN="", QUORATE_TOKEN_FILE=str(path))
    job = t.start()
    calls = []

    def refuse(request: Request) -> Fault | None:
        if "/v1/call/" not in request.target:
            return None
        calls.append(request)
        path.write_text(f"replacement-{len(calls)}")
        return problem(401, "unauthorized")

    t.proxy.rule = refuse
    assert "unauthorized" in job.do("stream", [t.proxy.urls[0], "plain", 1])["end"]
    expect(len(calls), 1)
