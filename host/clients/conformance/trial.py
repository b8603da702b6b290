"""One run of a case: its namespace, its proxy, its workers and the handlers that it directs.

A test worker decides nothing. Each of its handlers connects to the trial, sends one line of JSON
with the job's facts, and then obeys lines of the form `[step, argument]`:

| Step          | Argument            | The handler                                   | Answer        |
|---------------|---------------------|-----------------------------------------------|---------------|
| return        | a value             | returns it                                    |               |
| yield         | a value             | yields or writes it                           | null          |
| raise         | [ending, message]   | ends in that way                              |               |
| retry-later   | milliseconds        | asks for a later retry                        |               |
| progress      | [done, note]        | reports it                                    | null or error |
| await-cancel  |                     | stops when it is cancelled                    | null, first   |
| hang          |                     | ignores cancellation until the next line      | null, first   |
| block         | seconds             | blocks its thread, event loop or interpreter  | null          |
| child         |                     | starts a process and waits for its end        | pid; signal   |
| stop          |                     | calls the worker's `stop`                     | null          |
| stream        | [url, capability,   | reads a call's text, up to `limit` parts      | each part;    |
|               | limit]              |                                               | then the end  |
| follow        | [url, task]         | follows a task's output                       | the same      |
| follow-restarts | [url, task]       | does so, and accepts that it starts over      | the same      |
| wait          | [url, task, secs]   | waits for a task; the timeout is optional     | the end       |
| cancel        | [url, task, secs]   | cancels a task; the grace may be null         | the end       |
| give-up-lock  | [url, lock, secs]   | waits that long for a lock                    | the end       |
| misuse        | a name              | passes its client that invalid argument       | the end       |
| lock          | TTL in seconds      | holds the lock `account` until the next line  | null; null    |
| evaluate      | [number, name]      | evaluates the module `reloaded` once more     | null          |
| read-progress | [url, task, secs]   | reads a task's progress with that timeout     | the same      |
| hold          |                     | holds a lock, and watches the keys in `held/` | null; each    |
|               |                     | up to `held/last`                             | key; `lost`   |

A value is `["text", s]`, `["bytes", [n…]]`, `["zeros", count]`, `["json", any]`, `["input", null]`,
`["parsed", null]` for the input's JSON, or `["unencodable", name]`. The end of a read is
`{"end": null}`, or `{"end": "Type: message"}` after an error. The connection closes when the
handler stops for any reason. A hosted handler connects through `bridge.py`.

The workers also serve the fixed workflows of `runs.py`. They set no option, unless `option` is `fail`
(runs never pause), `lenient` (a replay may diverge) or `one-handler` (only `plain` is served).
"""

import base64
import json
import os
import select
import signal
import socket
import subprocess
import threading
import uuid
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, TypeVar

from releases import command_of
from with_cluster import Cluster

from .api import Api, Json, Pending, decode, expect, until
from .proxy import Proxy

T = TypeVar("T")

# This lease outlasts a stalled machine.
LEASE_MS = 120_000
INLINE_BYTES_MAX = 64 << 10
MIB = 1 << 20

# Starting an interpreter is most of a case's CPU time. Dozens at once would starve the nodes.
_starting = threading.Semaphore(2)


@dataclass(frozen=True)
class Subject:
    language: str
    style: str
    command: list[str]
    # Whether a proxy makes a worker's stream travel in POSTs.
    posts: bool
    # Whether `command` is a source file, which runs in the sandbox. See `hosted.py`.
    is_hosted: bool = False
    # The ports of an nginx in front of the nodes.
    nginx_ports: tuple[int, ...] = ()

    def __str__(self) -> str:
        name = f"python/{self.style}" if self.language == "python" else self.language
        return f"hosted {name}" if self.is_hosted else name


@dataclass(frozen=True)
class Settings:
    """What a test worker gets as JSON."""

    name: str
    style: str
    concurrency: int
    drain_ms: int | None
    tour: bool
    change: str | None
    option: str | None


class Job:
    """A running handler."""

    def __init__(self, connection: socket.socket, timeout: float) -> None:
        connection.settimeout(timeout)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._connection, self._lines = connection, connection.makefile("rb")
        self.facts: Json = self.receive()
        self.id: str = self.facts["id"]
        self.attempt: int = self.facts["attempt"]
        self.worker: str = self.facts["worker"]
        self.step: str | None = self.facts["step"]

    def send(self, step: str, argument: object = None) -> None:
        self._connection.sendall(json.dumps([step, argument]).encode() + b"\n")

    def receive(self) -> Any:
        line = self._lines.readline()
        assert line, "the handler has stopped"
        return json.loads(line)

    def do(self, step: str, argument: object = None) -> Any:
        self.send(step, argument)
        return self.receive()

    def emit(self, text: str) -> None:
        self.do("yield", ["text", text])

    def finish(self, text: str = "done") -> None:
        self.send("return", ["text", text])

    def is_silent_for(self, seconds: float) -> bool:
        events = select.poll()
        events.register(self._connection, select.POLLIN)
        return not events.poll(seconds * 1000)

    def await_stop(self) -> None:
        with suppress(ConnectionResetError):
            self._lines.read()

    def close(self) -> None:
        self._lines.close()
        self._connection.close()


class Worker:
    """A worker's process. It leads a process group, which includes its children."""

    def __init__(self, name: str, line: list[str], env: dict[str, str], log: Path) -> None:
        self.name, self._log, self.may_exit = name, log, False
        with log.open("w") as output:
            self.process = subprocess.Popen(
                line,
                env=env,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                process_group=0,
            )

    def log(self) -> str:
        return self._log.read_text(errors="replace")

    def signal(self, number: signal.Signals) -> None:
        self.may_exit = True
        self.process.send_signal(number)

    def status(self) -> int | None:
        """The exit status, if the worker has ended."""
        return self.process.poll()

    def is_agent(self, name: str) -> bool:
        return name == self.name

    def close(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


class Trial:
    def __init__(self, cluster: Cluster, subject: Subject, timeout: float) -> None:
        self.cluster, self.subject, self.timeout = cluster, subject, timeout
        self.language = subject.language
        self.namespace = f"{subject.language}-{uuid.uuid4().hex[:8]}"
        self.env = cluster.env | cluster.settings | {"QUORATE_NAMESPACE": self.namespace}
        self.cleanup = ExitStack()
        self.api = Api(cluster, timeout)
        self.cleanup.callback(self.api.close)
        self.proxy = Proxy(self.api)
        self.proxy.drops_upgrade = subject.posts and not subject.nginx_ports
        self.proxy.nginx_ports = subject.nginx_ports
        self.cleanup.callback(self.proxy.close)
        self._control = self.cleanup.enter_context(socket.create_server(("127.0.0.1", 0)))
        self._control.settimeout(0.2)
        self._workers: list[Worker] = []

    def worker(
        self,
        concurrency: int = 4,
        drain_ms: int | None = None,
        tour: bool = False,
        name: str | None = None,
        release: str | None = None,
        change: str | None = None,
        option: str | None = None,
        **env: str,
    ) -> Worker:
        """Starts a worker for `plain`, `generator`, `workflow` and `turn`, behind the proxy.

        With `tour`, the program runs its library's tour instead, and exits. With `release`, it runs
        from a copy of its code; see `releases.py`.
        """
        name = name or f"{self.namespace}-{len(self._workers)}"
        settings = Settings(name, self.subject.style, concurrency, drain_ms, tour, change, option)
        command = self.subject.command
        if release:
            command = command_of(release, command, self.cluster.home)
        return self._start_worker(command, settings, env)

    def _start_worker(self, command: list[str], settings: Settings, env: dict[str, str]) -> Worker:
        name = settings.name
        line = [
            *command,
            json.dumps(asdict(settings) | {"control": self._control.getsockname()[1]}),
        ]
        log = self.cluster.home / f"worker-{self.namespace}-{len(self._workers)}.log"
        earlier = len(self.proxy.requests("register"))
        is_direct = "QUORATE_URL" in env
        env = self.env | {"QUORATE_URL": ",".join(self.proxy.urls)} | env

        def has_started() -> bool:
            registrations = self.proxy.requests("register")[earlier:]
            registers = any(name.encode() in one.body for one in registrations)
            return is_direct or registers or worker.process.poll() is not None

        with _starting:
            worker = Worker(name, line, env, log)
            self.cleanup.callback(worker.close)
            self._workers.append(worker)
            until("the worker to start", has_started, self.timeout)
        return worker

    def second_proxy(self) -> Proxy:
        """A proxy that handlers can reach, and that their worker does not use."""
        proxy = Proxy(self.api)
        self.cleanup.callback(proxy.close)
        return proxy

    def reported_reason(self, id: str) -> str:
        """The reason with which the worker has failed the task's latest attempt."""
        reports = [one.json() for one in self.proxy.requests("fail") if id in one.target]
        reason: str = reports[-1]["reason"]
        return reason

    def check_workers(self) -> None:
        for worker in self._workers:
            status = worker.status()
            assert status is None or worker.may_exit, f"the worker exited with status {status}"

    def until(self, what: str, probe: Callable[[], T | None]) -> T:
        def checked() -> T | None:
            self.check_workers()
            return probe()

        return until(what, checked, self.timeout)

    def exit_status(self, worker: Worker) -> int:
        worker.may_exit = True
        until("the worker to exit", lambda: worker.status() is not None, self.timeout)
        return worker.status() or 0

    def next_job(self) -> Job | None:
        """A handler that has started, if there is one within a moment."""
        try:
            connection, _ = self._control.accept()
        except TimeoutError:
            return None
        job = Job(connection, self.timeout)
        self.cleanup.callback(job.close)
        return job

    def job(self, id: str | None = None) -> Job:
        """Waits for the next handler to start. If `id` is given, the handler must be that task's."""
        job = self.until("a handler to start", self.next_job)
        expect(job.id, id or job.id)
        return job

    def serve(self, direct: Callable[[Job], None]) -> None:
        """From now on, passes each handler that starts to `direct`, on a thread of its own."""

        def accept() -> None:
            with suppress(OSError):
                while True:
                    if job := self.next_job():
                        threading.Thread(target=direct, args=(job,), daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()

    def submit(self, capability: str = "plain", data: bytes = b"", **fields: object) -> str:
        payload: Json = {"base64": base64.b64encode(data).decode()}
        if len(data) > INLINE_BYTES_MAX:
            blob = json.loads(self.api.send("POST", "/v1/blobs", data, "application/octet-stream"))
            payload = {"blob": blob["sha256"], "size": blob["size"]}
        task = {
            "namespace": self.namespace,
            "capabilities": [capability],
            "input": payload,
            "timeouts": {"heartbeat_ms": LEASE_MS},
            "idempotency_key": uuid.uuid4().hex,
        }
        return str(self.api.json("POST", "/v1/tasks", task | fields)["id"])

    def start(self, capability: str = "plain", data: bytes = b"", **fields: object) -> Job:
        """Submits a task, and waits for its handler to start."""
        return self.job(self.submit(capability, data, **fields))

    def open(self, method: str, path: str, body: bytes | None = None) -> Pending:
        pending = self.api.start(method, path, body)
        self.cleanup.callback(pending.close)
        return pending

    def call(self, capability: str = "plain", data: bytes = b"", **options: object) -> Pending:
        options = {"namespace": self.namespace, "deadline_ms": 300_000} | options
        query = "&".join(f"{name}={str(value).lower()}" for name, value in options.items())
        return self.open("POST", f"/v1/call/{capability}?{query}", data)

    def task(self, id: str) -> Json:
        task: Json = self.api.json("GET", f"/v1/tasks/{id}")
        return task

    def cancel(self, id: str) -> None:
        """Ends a task at once."""
        self.api.json("POST", f"/v1/tasks/{id}/cancel?grace_ms=0")

    def await_state(self, id: str, *states: str) -> Json:
        def probe() -> Json | None:
            task = self.task(id)
            assert task["state"] in states or not task.get("finished"), f"not {states}: {task}"
            return task if task["state"] in states else None

        return self.until(f"task {id} to be {' or '.join(states)}", probe)

    def result(self, id: str, attempts: int | None = 1) -> bytes:
        """Waits for a task to complete, which must take this many attempts."""
        task = self.await_state(id, "completed")
        assert attempts in (None, task["attempts"]), f"expected {attempts} attempts: {task}"
        if digest := task["result"].get("blob"):
            return self.api.send("GET", f"/v1/blobs/{digest}", None, "")
        return decode(task["result"])

    def complete(self, job: Job, attempts: int | None = 1) -> None:
        """Lets a task's handler return, and checks that its result is recorded."""
        job.finish()
        expect(self.result(job.id, attempts), b"done")

    def agents(self) -> list[Json]:
        listed = self.api.json("GET", f"/v1/agents?namespace={self.namespace}")["agents"]
        return [agent for agent in listed if agent["spec"]["namespace"] == self.namespace]

    def progress(self, id: str) -> Json | None:
        progress: Json | None = self.api.json("GET", f"/v1/tasks/{id}/progress")["progress"]
        return progress

    def await_requests(self, kind: str, count: int = 1) -> None:
        """Waits for further requests. A worker renews a lease once a second."""
        target = len(self.proxy.requests(kind)) + count
        self.until(f"{count} × {kind}", lambda: len(self.proxy.requests(kind)) >= target)

    def evidence(self) -> str:
        lines = [f"-- the last requests of {self.subject}"]
        for request, fault in self.proxy.history[-8:]:
            outcome = f" => {fault.name}" if fault else ""
            lines.append(f"{request.target} {request.body[:120]!r}{outcome}")
        for worker in self._workers:
            lines.append(f"-- the end of the log of {worker.name}")
            lines += [line[:240] for line in worker.log().splitlines()[-15:]]

        # The cluster may be the cause of the failure.
        with suppress(AssertionError):
            tasks = self.api.json("GET", f"/v1/tasks?namespace={self.namespace}")["tasks"]
            for task in [task for task in tasks if not task.get("finished")][:3]:
                why = self.api.json("GET", f"/v1/tasks/{task['id']}/why")
                lines += ["-- an unfinished task", json.dumps(task | {"spec": "...", "why": why})]
        return "\n".join(lines) + "\n"
