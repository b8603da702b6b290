"""Runs cases in the sandbox, through the commands that a user would type."""

import json
import re
import subprocess
import uuid
from pathlib import Path

from cases import Case, Program
from runtimes import CASE_SECONDS, SECRETS, VARIABLES, Runtime, request
from verdicts import Failure, Outcome

# A node needs minutes to compile an interpreter.
COMMAND_TIMEOUT = "30m"


class Sandbox:
    """A namespace of its own on a cluster, with one deployment at a time."""

    def __init__(
        self, quorate: Path, env: dict[str, str], runtime: Runtime, folder: Path, host: str
    ) -> None:
        namespace = f"check-{uuid.uuid4().hex[:8]}"
        self._quorate = quorate
        self._env = env | {"QUORATE_NAMESPACE": namespace, "QUORATE_TIMEOUT": COMMAND_TIMEOUT}
        self._runtime = runtime
        self._folder = folder
        self._host = host
        self._deploys = 0

        for name, value in SECRETS.items():
            done = self._command("secret", "set", name, value)
            if done.returncode:
                raise SystemExit(f"cannot set a secret in the cluster: {done.stderr}")

    def run(
        self, programs: list[Program], cases: list[Case], settings: dict[str, object]
    ) -> dict[Case, Outcome]:
        """Deploys the programs, and runs those of the cases that belong to them.

        If the deploy fails, the programs are deployed in smaller sets, so that one program cannot
        hide the results of the others.
        """
        cases = [it for it in cases if it.program in programs]
        if not cases:
            return {}

        error = self._deploy(programs)
        if error is None:
            try:
                return {it: self._submit(request(it, settings)) for it in cases}
            finally:
                self._undeploy()

        if len(programs) == 1:
            return dict.fromkeys(cases, Failure("deploy", error))

        parts = split(programs, error)
        return {case: it for part in parts for case, it in self.run(part, cases, settings).items()}

    def require_empty_worker(self) -> None:
        """Without this, a fault of every deploy would be reported once for each program."""
        error = self._deploy([])
        if error is not None:
            raise SystemExit(f"a worker without programs cannot be deployed:\n{error}")
        self._undeploy()

    def _deploy(self, programs: list[Program]) -> str | None:
        """Returns the error, if the deploy fails."""
        self._deploys += 1
        entry = self._runtime.write_worker(self._folder / self._name, programs)

        # With --fresh, a case finds nothing that another has left, as in a process of its own.
        flags = ["--name", self._name, "--fresh", "--http", self._host]
        flags += [f"--env={name}={value}" for name, value in VARIABLES.items()]
        flags += [f"--secret={name}" for name in SECRETS]
        done = self._command("agent", "deploy", str(entry), *flags)
        if done.returncode == 0:
            return None

        # A deploy can also fail after its commit.
        self._undeploy()

        # The progress and the warnings before the error may name other packages, or the sandbox.
        error = re.search(r"^error.*", done.stderr, re.MULTILINE | re.DOTALL)
        return (error[0] if error else done.stderr).strip()

    def _undeploy(self) -> None:
        self._command("agent", "undeploy", self._name)

    def _submit(self, text: str) -> Outcome:
        limits = ["--attempts=1", f"--deadline={CASE_SECONDS}s"]
        done = self._command("task", "submit", "-c", "observe", "--input", text, *limits)
        if done.returncode == 0:
            done = self._command("task", "output", done.stdout.strip())
        if done.returncode:
            return Failure("task", done.stderr.strip())

        observations: Outcome = json.loads(done.stdout)
        return observations

    @property
    def _name(self) -> str:
        return f"programs-{self._deploys}"

    def _command(self, *arguments: str) -> "subprocess.CompletedProcess[str]":
        return subprocess.run(
            [self._quorate, *arguments],
            cwd=self._runtime.home,
            env=self._env,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )


def split(programs: list[Program], error: str) -> list[list[Program]]:
    """Separates the programs that the error names, or else halves the set."""
    words = set(re.findall(r"[\w@.-]*\w", error)) | set(re.findall(r"@[\w-]+/[\w-]+", error))
    named = [it for it in programs if (it.package.name if it.package else it.file.name) in words]
    if named:
        others = [it for it in programs if it not in named]
        return [others, *([it] for it in named)]

    middle = len(programs) // 2
    return [programs[:middle], programs[middle:]]
