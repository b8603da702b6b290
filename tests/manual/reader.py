"""Follows a page as a reader would: in an empty folder, beside a new `quorate dev`.

A program that ends with `worker.run()` keeps running until the end of the page. Every other block must
succeed, and its output must have the text of each comment that starts with "prints". Shell variables
last from one block to the next.

A page shows its imports once. A later block without them gets a `worker` if it mentions one, and
otherwise a `client`.
"""

import json
import os
import re
import shlex
import signal
import subprocess
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path

from pages import Block, Page

# Seconds after which a block counts as hanging.
TIMEOUT = float(os.environ.get("QUORATE_BLOCK_TIMEOUT", "300"))

_HANDLER = re.compile(r'worker\s*\.(?:task|session)\(\s*"([^"]+)"')
_EXPECTED = re.compile(r"(?:#|//) prints (.*)")
_AROUND = {
    ("python", "client"): "from quorate import Client\nclient = Client()\n{}",
    ("python", "worker"): "from quorate import Worker\nworker = Worker()\n{}\nworker.run()\n",
    ("ts", "client"): 'import {{ Client as _ }} from "quorate"; const client = new _();\n{}',
    ("ts", "worker"): (
        'import {{ Worker as _ }} from "quorate"; const worker = new _();\n{}\nawait worker.run();\n'
    ),
}


class Failure(Exception):
    """A page does not do what it says."""


def whole_program(block: Block) -> str:
    if re.search(r"\b(Client|AsyncClient|Worker|LocalCluster)(\(|\.start)", block.code):
        return block.code

    role = "worker" if re.search(r"\bworker\s*\.", block.code) else "client"
    return _AROUND[block.language, role].format(block.code)


class Reader:
    def __init__(self, page: Page, node_modules: Path, stack: ExitStack) -> None:
        self.page, self.stack = page, stack
        self.home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-manual-")))
        self.folder = self.home / "project"
        self.folder.mkdir()
        (self.home / "node_modules").symlink_to(node_modules)
        (self.home / "variables").touch()

        self.env = {name: it for name, it in os.environ.items() if not name.startswith("QUORATE_")}
        # The context is private, whereas downloaded toolchains stay in the user's cache.
        self.env |= dict.fromkeys(["XDG_STATE_HOME", "XDG_CONFIG_HOME", "TMPDIR"], str(self.home))
        self.env |= {"PYTHONUNBUFFERED": "1"}

        self.workers: list[tuple[Block, subprocess.Popen[bytes]]] = []
        self.handlers: list[str] = []
        self.client_code = ""

    def follow(self, language: str) -> None:
        self.start_cluster()
        for block in self.page.blocks:
            is_other_client = block.language in {"python", "ts"} - {language}
            if block.mark != "file" and (block.mark or is_other_client):
                continue

            if block.title:
                (self.folder / block.title).parent.mkdir(parents=True, exist_ok=True)
                (self.folder / block.title).write_text(block.code)
            if block.mark is None and block.language in (language, "sh"):
                self.run(block)

        self.check_workers()
        if idle := [capability for capability in self.handlers if not self.has_run(capability)]:
            raise Failure(f"nothing on the page uses the handlers {idle}")

    def start_cluster(self) -> None:
        flags = shlex.split(self.page.marks.get("dev", "--nodes 1"))
        log = self.stack.enter_context((self.home / "dev.log").open("w"))
        line = ["quorate", "dev", "-o", "json", *flags]
        dev = subprocess.Popen(line, env=self.env, stdout=subprocess.PIPE, stderr=log)
        self.stack.enter_context(dev)
        self.stack.callback(dev.terminate)

        if not (dev.stdout and dev.stdout.readline()):
            raise Failure(f"`quorate dev` did not start:\n{Path(log.name).read_text()}")

    def run(self, block: Block) -> None:
        program = block.code if block.language == "sh" else whole_program(block)
        with self.log_of(block).open("w") as log:
            process = subprocess.Popen(
                self.command(block, program),
                cwd=self.folder,
                env=self.env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.stack.callback(kill_group, process)

        if program.endswith(("worker.run()\n", "worker.run();\n")):
            self.workers.append((block, process))
            self.handlers += _HANDLER.findall(program)
            return

        self.client_code += program
        with suppress(subprocess.TimeoutExpired):
            process.wait(TIMEOUT)
        if process.returncode != 0:
            self.check_workers()
            raise self.failure(block, "hangs" if process.returncode is None else "failed")

        for expected in _EXPECTED.findall(program):
            if expected not in self.log_of(block).read_text(errors="replace"):
                raise self.failure(block, f"did not print {expected!r}")

    def command(self, block: Block, program: str) -> list[str]:
        if block.language == "sh":
            variables = shlex.quote(str(self.home / "variables"))
            writable = "export -p | grep -v '^declare -[a-z]*r'"
            script = f"source {variables}\n{program}\n{writable} >{variables}"
            return ["bash", "-aeo", "pipefail", "-c", script]

        file = self.folder / f"block_{block.place.rpartition(':')[2]}"
        if block.language == "python":
            file.with_suffix(".py").write_text(program)
            return ["python3", str(file.with_suffix(".py"))]

        # Bundling resolves the page's own TypeScript files, which Node.js 20 cannot load.
        file.with_suffix(".ts").write_text(program)
        flags = "--bundle --packages=external --format=esm --platform=node --log-level=error"
        script = f'esbuild "$0.ts" {flags} --outfile="$0.mjs" && exec node "$0.mjs"'
        return ["sh", "-c", script, str(file)]

    def check_workers(self) -> None:
        for block, process in self.workers:
            if process.poll() is not None:
                raise self.failure(block, "is a worker, and has ended")

    def has_run(self, capability: str) -> bool:
        # A call leaves no record, but fails its block unless the handler replies.
        if re.search(rf"\b(call|stream)\w*\b.*\b{re.escape(capability)}\b", self.client_code):
            return True

        line = ["quorate", "task", "ls", "--capability", capability, "-o", "jsonl"]
        tasks = subprocess.check_output([*line, "--timeout", "120"], env=self.env).splitlines()
        return any(json.loads(task)["attempts"] for task in tasks)

    def log_of(self, block: Block) -> Path:
        return self.home / f"{block.place.rpartition(':')[2]}.log"

    def failure(self, block: Block, problem: str) -> Failure:
        text = (
            f"{block.place}: the block {problem}\n{self.log_of(block).read_text(errors='replace')}"
        )
        for worker, _process in self.workers:
            if worker != block and (output := self.log_of(worker).read_text(errors="replace")):
                text += f"\nthe worker at {worker.place} printed:\n{output[-2000:]}"
        return Failure(text)


def kill_group(process: subprocess.Popen[bytes]) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
