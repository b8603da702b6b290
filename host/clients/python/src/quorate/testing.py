"""A real cluster for an application's tests."""

import json
import os
import select
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Mapping
from contextlib import ExitStack, suppress
from importlib import metadata
from pathlib import Path
from typing import Any, Self

from . import _loops
from ._blocking import Client
from ._client import AsyncClient
from ._durations import Duration, milliseconds, seconds
from ._errors import MALFORMED, QuorateError, TimedOutError
from ._fork_server import kill_group
from ._worker import Worker

__all__ = ["LocalCluster"]

# Runs the cluster beside a subshell that cleans up if the tests are killed, which closes its input.
# `$0` is the directory, and `exec` makes `$$` the cluster's process id.
_GUARD = """
exec 3<&0
(
    read -r _ <&3
    kill $$
    for _ in 1 2 3 4 5 6 7 8 9 10; do kill -0 $$ && sleep 0.5; done
    rm -rf "$0"
    kill -s KILL 0
) >/dev/null 2>&1 &
exec "$@" </dev/null 3<&-
"""
# Seconds that the cluster gets to stop its node.
_STOP_WAIT = 30
# The CLI's own time limit. That of `deploy`, which also covers the build, ends the command sooner.
_COMMAND_TIMEOUT = "1h"


class LocalCluster:
    """A one-node cluster that runs during a `with` block, on free loopback ports.

        with LocalCluster() as cluster:
            client = cluster.client()
            assert client.call("echo", "hello").text == "hello"

    `binary` defaults to `QUORATE_BIN`, then to the `quorate-cli` wheel, and then to `quorate` on
    the PATH. `timeout` limits the start. The cluster keeps its data in a temporary directory, and
    neither reads nor changes the user's contexts. It stops with the block, or when the process dies.
    """

    def __init__(
        self, binary: str | os.PathLike[str] | None = None, *, timeout: Duration = 60
    ) -> None:
        self.url = ""
        self.token = ""
        self._binary, self._timeout = binary, seconds("timeout", timeout)
        self._cleanup: ExitStack | None = None
        self._program = ""
        self._home = ""

    def __enter__(self) -> Self:
        if self._cleanup:
            raise QuorateError("the cluster is running already", "invalid")
        with ExitStack() as stack:
            self._start(stack)
            self._cleanup = stack.pop_all()
        return self

    def __exit__(self, *exception: object) -> None:
        cleanup, self._cleanup = self._cleanup, None
        if cleanup:
            cleanup.close()

    def client(self, **options: Any) -> Client:
        """Returns a `Client` of the cluster, which is closed with it."""
        return self._running().enter_context(Client(**self._settings() | options))

    def async_client(self, **options: Any) -> AsyncClient:
        """Returns an `AsyncClient` of the cluster. Use it in `async with`."""
        return AsyncClient(**self._settings() | options)

    def worker(self, name: str | None = None, **options: Any) -> Worker:
        """Returns a `Worker` of the cluster, which is stopped with it, without a drain.

        Add its handlers, and then pass it to `start`, or run it yourself.
        """
        worker = Worker(name, **self._settings() | options)
        self._running().callback(_abort, worker)
        return worker

    def start(self, worker: Worker) -> None:
        """Runs a worker on a background thread until the cluster stops, which cancels its jobs.

        Returns once the worker has registered. An error that ends the worker is raised here, or
        at the end of the `with` block.
        """
        cleanup, ended = self._running(), _loops.promise()

        def run() -> None:
            try:
                worker.run()
                ended.set_result(None)
            except BaseException as error:  # noqa: BLE001 - the test's thread raises it
                ended.set_exception(error)

        def stop() -> None:
            _abort(worker)
            ended.result()

        _loops.start_thread(run)
        with ExitStack() as stack:
            stack.callback(stop)
            deadline = time.monotonic() + self._timeout
            while not (worker._registered.wait(0.05) or ended.done()):
                if time.monotonic() > deadline:
                    raise TimedOutError(f"the worker {worker.name} has not registered", "timeout")
            if not ended.done():
                cleanup.push(stack.pop_all())

    def deploy(
        self,
        source: str | os.PathLike[str],
        *,
        name: str | None = None,
        namespace: str = "default",
        env: Mapping[str, str] | None = None,
        secrets: Mapping[str, str] | None = None,
        http: Iterable[str] = (),
        tcp: Iterable[str] = (),
        flags: Iterable[str] = (),
        timeout: Duration = "15m",
    ) -> None:
        """Runs a worker's source file in the sandbox, and returns once the worker serves.

        `env` and `secrets` map the worker's variables to their values. `http` lists the hosts that
        it may reach, such as a mock server's `127.0.0.1:8123`, and `tcp` those that it may connect
        to, such as `localhost:5432`. `flags` are further arguments of `quorate agent deploy`, whose
        message is raised if it fails. Deploying a name again replaces its source and all its
        settings.
        """
        limit = seconds("timeout", timeout)
        arguments = ["agent", "deploy", "--replace", *_strings("flags", flags)]
        arguments += [f"--http={host}" for host in _strings("http", http)]
        arguments += [f"--tcp={host}" for host in _strings("tcp", tcp)]
        arguments += [f"--env={variable}={value}" for variable, value in (env or {}).items()]
        if name is not None:
            arguments.append(f"--name={name}")

        for secret, value in (secrets or {}).items():
            self._run_cli(["secret", "set", "--", secret], namespace, limit, input=value)
            arguments.append(f"--secret={secret}")

        warnings = self._run_cli([*arguments, "--", os.fspath(source)], namespace, limit)
        sys.stderr.write(warnings)

    def skip_time(self, duration: Duration, *, namespace: str = "default") -> None:
        """Lets `duration` pass at once for workflows' sleeps, signal timeouts and retries.

        Each timer fires in its turn, once no task is running or could start, and this returns once
        that is so again. It blocks, so call it on another thread than that of the handlers.
        """
        left_ms = milliseconds("duration", duration) or 0
        with Client(**self._settings(), timeout=self._timeout) as client:
            while True:
                skipped = client.request(
                    "POST", "/v1/tasks:skip-time", namespace=namespace, ms=left_ms
                )
                if left_ms == 0:
                    return
                left_ms -= skipped["skipped_ms"]

    def _running(self) -> ExitStack:
        if not self._cleanup:
            raise QuorateError("the cluster is not running; use it in a `with` block", "invalid")
        return self._cleanup

    def _settings(self) -> dict[str, Any]:
        self._running()
        return {"url": self.url, "token": self.token, "namespace": "default"}

    def _run_cli(self, arguments: list[str], namespace: str, limit: float, input: str = "") -> str:
        """Runs a command in the user's directory and home, and returns its standard error."""
        self._running()
        env = _inherited_variables() | {
            "QUORATE_CONTEXT": f"{self._home}/context.json",
            "QUORATE_URL": self.url,
            "QUORATE_TOKEN": self.token,
            "QUORATE_NAMESPACE": namespace,
            # Unlike the flag, the variable does not make a deploy wait for a blocked replica.
            "QUORATE_TIMEOUT": _COMMAND_TIMEOUT,
        }

        try:
            done = subprocess.run(
                [self._program, *arguments],
                env=env,
                input=input.encode(),
                capture_output=True,
                timeout=max(min(limit, 86_400), 0),
                check=False,
            )
        except subprocess.TimeoutExpired as expired:
            printed = (expired.stderr or b"").decode(errors="replace")
            message = f"the deploy has not finished in {limit:g} seconds\n{printed}"
            raise TimedOutError(message.strip(), "timeout") from None

        printed = done.stderr.decode(errors="replace")
        if done.returncode != 0:
            raise QuorateError(printed.strip(), "invalid")
        return printed

    def _start(self, stack: ExitStack) -> None:
        wanted = os.fspath(self._binary or os.environ.get("QUORATE_BIN") or _default_binary())
        if not (binary := shutil.which(wanted)):
            advice = "install its wheel, pass its path, set QUORATE_BIN or add it to the PATH"
            raise QuorateError(f"cannot find the program {wanted!r}; {advice}", "config")
        home = stack.enter_context(
            tempfile.TemporaryDirectory(prefix="quorate-", ignore_cleanup_errors=True)
        )
        self._program = os.path.abspath(binary)
        self._home = home

        env = _inherited_variables()
        env["QUORATE_CONTEXT"] = f"{home}/context.json"
        env["QUORATE_PLUGINS_HTTP_ANY_HOST"] = "true"
        env["QUORATE_PLUGINS_TCP_ANY_HOST"] = "true"
        # The node keeps the user's compile cache, although it gets another home.
        env["XDG_CACHE_HOME"] = env.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
        env |= dict.fromkeys(["HOME", "XDG_STATE_HOME", "XDG_CONFIG_HOME"], home)
        command = [binary, "dev", "--nodes", "1", "--data", f"{home}/data", "--output", "json"]
        log = Path(home, "log")
        with log.open("wb") as errors:
            process = subprocess.Popen(
                ["/bin/sh", "-c", _GUARD, home, *command],
                env=env,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                start_new_session=True,
            )
        stack.enter_context(process)
        stack.callback(_stop, process)
        assert process.stdout
        if not select.select([process.stdout], [], [], max(min(self._timeout, 86_400), 0))[0]:
            raise TimedOutError(f"{binary} has not started in time{_tail(log)}", "timeout")
        try:
            started = json.loads(process.stdout.readline())
            self.url, self.token = started["urls"][0], started["token"]
        except MALFORMED:
            raise QuorateError(f"{binary} did not start a cluster{_tail(log)}", "config") from None


def _abort(worker: Worker) -> None:
    """The second stop skips the drain."""
    worker.stop()
    worker.stop()


def _default_binary() -> str:
    """A virtual environment's programs are on the PATH only while it is activated."""
    with suppress(metadata.PackageNotFoundError):
        for file in metadata.files("quorate-cli") or []:
            if file.name == "quorate" and (binary := shutil.which(str(file.locate()))):
                return binary

    return "quorate"


def _stop(process: subprocess.Popen[bytes]) -> None:
    try:
        process.terminate()
        with suppress(subprocess.TimeoutExpired):
            process.wait(_STOP_WAIT)
    finally:
        kill_group(process.pid)


def _tail(log: Path) -> str:
    return "".join(f"\n{line}" for line in log.read_text(errors="replace").splitlines()[-20:])


def _strings(option: str, values: Iterable[str]) -> list[str]:
    if isinstance(values, str):
        raise QuorateError(f"`{option}` must be a list of strings, such as [{values!r}]", "invalid")
    return list(values)


def _inherited_variables() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if _is_inherited(name)}


def _is_inherited(variable: str) -> bool:
    """The node must not reach the user's cluster, trace collector or service manager."""
    if variable == "QUORATE_PLUGINS_CACHE_DIR":
        return True
    return not (variable.startswith(("QUORATE_", "OTEL_")) or variable == "NOTIFY_SOCKET")
