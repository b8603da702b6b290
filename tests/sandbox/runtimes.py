"""The real CPython and Node.js: installs their packages, writes projects, and runs cases."""

import json
import os
import shutil
import subprocess
from abc import ABC, abstractmethod
from pathlib import Path

from cases import HERE, Case, Package, Program
from mocks import API_KEY
from verdicts import Failure, Outcome

WORK = HERE.parents[1] / "target/sandbox"
# tests/sandbox/check installs these.
BINARIES = WORK / "runtimes/bin"
# Both runtimes get these. The sandbox gets the second as secrets.
VARIABLES = {"TZ": "America/New_York", "GREETING": "grüß dich"}
SECRETS = {"OPENAI_API_KEY": API_KEY}
CASE_SECONDS = 180


class Runtime(ABC):
    language: str

    @property
    def home(self) -> Path:
        """The folder that has the installed packages, and in which deploys run."""
        return WORK / self.language

    @abstractmethod
    def install(self, packages: list[Package]) -> None:
        """Installs the packages, unless the last run has installed the same ones."""

    @abstractmethod
    def write_worker(self, folder: Path, programs: list[Program]) -> Path:
        """Writes a project with these programs, and returns its entry file."""

    @abstractmethod
    def command(self, folder: Path) -> list[str | Path]:
        """The command that runs one case of a project outside the sandbox."""

    def run(self, folder: Path, case: Case, settings: dict[str, object]) -> Outcome:
        result = folder / "observations.json"
        line = [*self.command(folder), request(case, settings), result]
        env = VARIABLES | SECRETS
        done = subprocess.run(
            line,
            cwd=folder,
            env=env,
            capture_output=True,
            text=True,
            timeout=CASE_SECONDS,
            check=False,
        )
        if done.returncode:
            return Failure("program", done.stderr)

        observations: Outcome = json.loads(result.read_text())
        return observations

    def _copy_sources(self, folder: Path, programs: list[Program]) -> None:
        source = HERE / self.language
        cases_of_others = shutil.ignore_patterns("standard", "packages")
        shutil.copytree(source, folder, ignore=cases_of_others)

        for file in [*source.glob("programs/*/__init__.py"), *(it.file for it in programs)]:
            copy = folder / "programs" / file.parent.name / file.name
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, copy)

    def _install_once(self, manifest: str, text: str, commands: list[list[str | Path]]) -> None:
        installed = self.home / "installed"
        if installed.exists() and installed.read_text() == text:
            return

        self.home.mkdir(parents=True, exist_ok=True)
        (self.home / manifest).write_text(text)
        env = os.environ | {"PATH": f"{BINARIES}{os.pathsep}{os.environ['PATH']}"}
        for command in commands:
            subprocess.run(command, cwd=self.home, env=env, check=True)
        installed.write_text(text)


class Python(Runtime):
    language = "python"

    def install(self, packages: list[Package]) -> None:
        uv: list[str | Path] = [BINARIES / "uv", "--quiet"]
        commands: list[list[str | Path]] = [
            [*uv, "venv", "--clear", "--python", BINARIES / "python", "venv"],
            [*uv, "pip", "compile", "--python", "venv", "all.in", "-o", "constraints.txt"],
            [*uv, "pip", "sync", "--python", "venv", "constraints.txt"],
        ]
        self._install_once("all.in", self._requirements(packages), commands)

    def write_worker(self, folder: Path, programs: list[Program]) -> Path:
        self._copy_sources(folder, programs)

        # The constraints give both runtimes the same indirect dependencies.
        packages = [it.package for it in programs if it.package]
        if packages:
            shutil.copy(self.home / "constraints.txt", folder)
            requirements = "-c constraints.txt\n" + self._requirements(packages)
            (folder / "requirements.txt").write_text(requirements)
        return folder / "worker.py"

    def command(self, folder: Path) -> list[str | Path]:
        return [self.home / "venv/bin/python", folder / "real.py"]

    @staticmethod
    def _requirements(packages: list[Package]) -> str:
        lines = {f"{it.name}=={it.version}" for it in packages}
        lines.update(companion for it in packages for companion in it.companions)
        return "".join(f"{line}\n" for line in sorted(lines))


class Node(Runtime):
    language = "typescript"

    def install(self, packages: list[Package]) -> None:
        versions = {it.name: it.version for it in packages}
        for companion in (companion for it in packages for companion in it.companions):
            name, _, version = companion.rpartition("@")
            versions[name] = version

        manifest = {"private": True, "type": "module", "dependencies": versions}
        install: list[str | Path] = [
            BINARIES / "npm",
            "install",
            "--silent",
            "--no-audit",
            "--no-fund",
        ]
        self._install_once("package.json", json.dumps(manifest, indent=2), [install])

    def write_worker(self, folder: Path, programs: list[Program]) -> Path:
        self._copy_sources(folder, programs)

        # A bundler follows only literal imports.
        loaders = [f'  "{it.module}": () => import("./{it.module}.js"),\n' for it in programs]
        (folder / "programs/index.js").write_text(f"export default {{\n{''.join(loaders)}}};\n")
        return folder / "worker.js"

    def command(self, folder: Path) -> list[str | Path]:
        return [BINARIES / "node", folder / "real.js"]


def request(case: Case, settings: dict[str, object]) -> str:
    return json.dumps({"module": case.program.module, "function": case.function, **settings})


RUNTIMES = {it.language: it for it in (Python(), Node())}
