"""Deploys a uv project and a pnpm workspace with the installed wheels, outside the checkout.

usage: tests/package/projects.py FOLDER [UNITTEST ARGUMENT]...
"""

import json
import os
from pathlib import Path
from typing import Any

from install import Installation, main

UV = "uv==0.12.21"
PNPM = "pnpm@10.34.11"
# The node may have to compile an interpreter.
DEPLOY_SECONDS = 1800

PYPROJECT = """
[project]
name = "shop"
version = "1.0.0"
requires-python = ">=3.11"
dependencies = [
    "quorate",
    "idna{idna}",
    "iniconfig==2.0.0; python_version >= '3.12'",
    "tomli; python_version < '3.12'",
]

[dependency-groups]
dev = ["six"]

[tool.uv.sources]
quorate = {{ path = "{wheel}" }}
"""
PYTHON_WORKER = """
from importlib.metadata import distributions

import idna
from quorate import Worker

worker = Worker()


@worker.task("report")
async def report(job):
    versions = {it.name: it.version for it in distributions()}
    listed = {name: versions.get(name) for name in ("idna", "iniconfig", "tomli", "six")}
    return {"host": idna.encode(job.text).decode(), **listed}


worker.run()
"""
TYPESCRIPT_WORKER = """
import { greet } from "@shop/greeting";
import ms from "ms";
import manifest from "ms/package.json" with { type: "json" };
import { Worker } from "quorate";

const worker = new Worker();
worker.task("report", (job) => [greet(job.text), ms("2s"), manifest.version]);
await worker.run();
"""


class Projects(Installation):
    def setUp(self) -> None:
        super().setUp()
        self.install_wheels(UV)
        self.project = self.home / "shop"

        # The installers need the user's settings. With the user's cache, no interpreter is rebuilt.
        foreign = ("QUORATE", "XDG_", "PYTHONPATH")
        self.env = {name: it for name, it in os.environ.items() if not name.startswith(foreign)}
        self.env["XDG_CACHE_HOME"] = os.environ.get("XDG_CACHE_HOME", str(Path.home() / ".cache"))
        self.env["HOME"] = str(self.home)
        self.env["QUORATE_TIMEOUT"] = str(DEPLOY_SECONDS)

        tools = [self.home / ".venv/bin", self.home / "node_modules/.bin"]
        self.env["PATH"] = os.pathsep.join([*map(str, tools), os.environ["PATH"]])

    def write(self, name: str, text: str) -> None:
        file = self.project / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def in_project(self, command: str) -> None:
        process = self.start("sh", "-c", f"cd shop && {command}")
        printed, _ = process.communicate(timeout=DEPLOY_SECONDS)
        self.assertEqual(process.returncode, 0, f"{command} printed:\n{printed}")

    def deploy_and_ask(self, entry: str, question: str) -> Any:
        files = [it for it in self.project.rglob("*") if it.is_file()]
        before = {it: it.read_bytes() for it in files}
        self.in_project(f"quorate agent deploy {entry}")
        self.assertEqual([it for it in files if it.read_bytes() != before[it]], [])

        submit = ["task", "submit", "--capability", "report", "--attempts", "1"]
        task = self.output("quorate", *submit, "--input", question).strip()
        return json.loads(self.output("quorate", "task", "output", task))

    def lock_uv_project(self) -> None:
        """The lock keeps idna 3.7, although the project comes to allow newer versions."""
        [wheel] = self.dist.glob("quorate-*-abi3-*.whl")
        for requirement in ("==3.7", ">=3.7"):
            self.write("pyproject.toml", PYPROJECT.format(idna=requirement, wheel=wheel))
            self.in_project("uv lock --quiet")

    def lock_pnpm_workspace(self) -> None:
        """The lock keeps ms 2.1.1, although the worker comes to allow newer versions."""
        (self.home / "package.json").write_text("{}")
        self.output("npm", "install", "--silent", "--no-audit", "--no-fund", PNPM)

        library = {"name": "@shop/greeting", "version": "1.0.0", "exports": "./index.ts"}
        self.write("package.json", json.dumps({"private": True}))
        self.write("pnpm-workspace.yaml", "packages:\n  - packages/*\n")
        self.write("packages/greeting/package.json", json.dumps(library))
        self.write("packages/greeting/index.ts", "export const greet = (it: string) => `Hi ${it}`;")

        for requirement in ("2.1.1", "^2.1.1"):
            dependencies = {"@shop/greeting": "workspace:*", "ms": requirement}
            worker = {"name": "@shop/worker", "type": "module", "dependencies": dependencies}
            self.write("packages/worker/package.json", json.dumps(worker))
            self.in_project("pnpm install --lockfile-only --no-frozen-lockfile")

    def test_a_uv_project_deploys_its_locked_versions_for_the_sandboxs_python(self) -> None:
        self.lock_uv_project()
        self.write("worker.py", PYTHON_WORKER)
        self.start_cluster("--nodes", "1")

        versions = {"idna": "3.7", "iniconfig": "2.0.0", "tomli": None, "six": None}
        answer = self.deploy_and_ask("worker.py", "bücher.example")
        self.assertEqual(answer, {"host": "xn--bcher-kva.example", **versions})

    def test_a_pnpm_workspace_deploys_its_locked_versions_installed_or_not(self) -> None:
        entry = "packages/worker/worker.ts"
        self.lock_pnpm_workspace()
        self.write(entry, TYPESCRIPT_WORKER)
        self.start_cluster("--nodes", "1")

        # The workspace has no node_modules yet, like a fresh clone.
        self.assertEqual(self.deploy_and_ask(entry, "Ann"), ["Hi Ann", 2000, "2.1.1"])

        self.in_project("pnpm install --frozen-lockfile")
        self.write("packages/greeting/index.ts", "export const greet = (it: string) => `Yo ${it}`;")
        self.assertEqual(self.deploy_and_ask(entry, "Bob"), ["Yo Bob", 2000, "2.1.1"])


if __name__ == "__main__":
    main()
