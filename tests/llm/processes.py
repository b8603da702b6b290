"""Starts the programs of a test, and waits for conditions."""

import os
import signal
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

# Seconds after which a wait counts as a hang. A debug build compiles a policy slowly.
TIMEOUT = 180


def until(what: str, probe: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not probe():
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out waiting for {what}")
        time.sleep(0.02)


class ProcessTest(unittest.TestCase):
    """A test whose programs have their own folder and contexts, and `quorate` on their PATH."""

    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="quorate-llm-")))
        (self.folder / "bin").mkdir()
        (self.folder / "bin/quorate").symlink_to(os.environ["QUORATE_BIN"])

        self.env = {name: it for name, it in os.environ.items() if not name.startswith("QUORATE_")}
        self.env["PATH"] = f"{self.folder / 'bin'}{os.pathsep}{self.env['PATH']}"
        # HOME stays, because it has the Rust toolchain and the downloaded model.
        self.env |= dict.fromkeys(["XDG_STATE_HOME", "XDG_CONFIG_HOME", "TMPDIR"], str(self.folder))

    def start(self, name: str, *command: str) -> subprocess.Popen[str]:
        """Starts a program, which is stopped with its children after the test."""
        with (self.folder / f"{name}.log").open("w") as log:
            process = subprocess.Popen(
                command,
                env=self.env,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                start_new_session=True,
            )

        self.enterContext(process)
        self.addCleanup(_stop, process)
        return process

    def first_line(self, name: str, process: subprocess.Popen[str]) -> str:
        assert process.stdout
        line: str = process.stdout.readline()
        self.assertTrue(line, f"{name} has exited:\n{self.log(name)}")
        return line.strip()

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text()[-4000:]

    def quorate(self, *arguments: str) -> str:
        command = ["quorate", *arguments, "--output", "json", "--timeout", str(TIMEOUT)]
        return subprocess.check_output(command, env=self.env, text=True)


def _stop(process: subprocess.Popen[str]) -> None:
    # `quorate dev` waits for its nodes, which write to the test's folder until they exit.
    process.terminate()
    with suppress(subprocess.TimeoutExpired):
        process.wait(TIMEOUT)
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
