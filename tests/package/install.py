"""Installs the tarball, wheels and npm packages of `.ci/package` outside the checkout.

usage: tests/package/install.py FOLDER [UNITTEST ARGUMENT]...
"""

import atexit
import json
import os
import re
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import unittest
from contextlib import suppress
from pathlib import Path

SOURCE = Path(__file__).resolve().parents[2]
# The only programs on the PATH, besides those that the packages install.
TOOLS = ["cat", "echo", "node", "npm", "rm", "sh", "sleep", "uname"]
WAIT = 600

PYTHON_TEST = """
from quorate.testing import LocalCluster

with LocalCluster() as cluster:
    print(cluster.client().call("echo", "packaged", timeout=120).text)
"""
TYPESCRIPT_TEST = """
import { LocalCluster } from "quorate/testing";

const cluster = await LocalCluster.start();
console.log((await cluster.client({ timeoutMs: 120_000 }).call("echo", "packaged")).text);
await cluster.stop();
"""


def kill_group(leader: int) -> None:
    # macOS reports a group of zombies as a lack of permission.
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(leader, signal.SIGKILL)


class Installation(unittest.TestCase):
    """Each test has an empty home directory, and installs into it."""

    dist: Path

    def setUp(self) -> None:
        # The space catches a missing quote in the launcher.
        folder = tempfile.TemporaryDirectory(prefix="new user-", ignore_cleanup_errors=True)
        self.home = Path(self.enterContext(folder)).resolve()
        self.assertFalse(self.home.is_relative_to(SOURCE), "set TMPDIR outside the checkout")
        # unittest skips the cleanups of an interrupted test, whose cluster would keep running.
        atexit.register(self.doCleanups)

        tools = self.home / "tools"
        tools.mkdir()
        for tool in TOOLS:
            (tools / tool).symlink_to(shutil.which(tool) or self.fail(f"install {tool} first"))
        self.env = {"HOME": str(self.home), "TMPDIR": str(self.home), "PATH": str(tools)}
        self.env |= {"QUORATE_TIMEOUT": "120", "npm_config_update_notifier": "false"}

    def start(self, *command: str | Path) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            command,
            cwd=self.home,
            env=self.env,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self.enterContext(process)
        self.addCleanup(kill_group, process.pid)
        return process

    def output(self, *command: str | Path, stdin: str = "", status: int = 0) -> str:
        process = self.start(*command)
        printed, _ = process.communicate(stdin, timeout=WAIT)
        self.assertEqual(process.returncode, status, f"{command} printed:\n{printed}")
        return printed

    def first_line(self, process: subprocess.Popen[str]) -> str:
        assert process.stdout
        self.assertTrue(select.select([process.stdout], [], [], WAIT)[0], "nothing was printed")
        return str(process.stdout.readline())

    def start_cluster(self, *flags: str) -> subprocess.Popen[str]:
        dev = self.start("quorate", "dev", "--output", "json", *flags)
        self.assertIn("urls", json.loads(self.first_line(dev)))
        return dev

    def press_ctrl_c(self, process: subprocess.Popen[str]) -> None:
        os.killpg(process.pid, signal.SIGINT)
        self.assertEqual(process.wait(WAIT), 0)

    def add_to_path(self, folder: str) -> None:
        self.env["PATH"] += f":{self.home / folder}"

    def install_wheels(self, *others: str) -> None:
        self.output(sys.executable, "-m", "venv", ".venv")

        # pip keeps the user's settings, with which it downloads the client's dependencies.
        env = os.environ | {"PATH": self.env["PATH"], "PYTHONPATH": ""}
        install = [".venv/bin/pip", "install", "--quiet", "--disable-pip-version-check"]
        wheels = [*self.dist.glob("quorate_cli-*.whl"), *self.dist.glob("quorate-*-abi3-*.whl")]
        subprocess.run([*install, *wheels, *others], cwd=self.home, env=env, check=True)


class Tarball(Installation):
    def test_demo_passes(self) -> None:
        [tarball] = self.dist.glob("quorate-*-*-*.tar.gz")
        subprocess.run(["tar", "-xzf", tarball], cwd=self.home, check=True)

        self.add_to_path(tarball.name.removesuffix(".tar.gz"))
        print(self.output("quorate", "demo"))


class Wheels(Installation):
    def setUp(self) -> None:
        super().setUp()
        self.install_wheels()

    def test_demo_passes(self) -> None:
        self.add_to_path(".venv/bin")
        print(self.output("quorate", "demo"))

    def test_readme_tour_runs(self) -> None:
        readme = (SOURCE / "README.md").read_text()
        tour = readme.split("\n## Five-minute tour")[1].split("\n## ")[0]
        [worker] = re.findall(r"```python\n(.*?)```", tour, re.DOTALL)
        (self.home / "worker.py").write_text(worker)
        blocks = re.findall(r"```sh\n(.*?)```", tour, re.DOTALL)
        start, install, commands = "".join(blocks).split("\n", 2)
        self.assertEqual(start, "quorate dev")
        # The wheels stand in for this line, which installs the client from a checkout.
        self.assertIn("pip install", install)

        # The deploy downloads its tools with pip, and waits for the interpreter to compile.
        self.env |= {name: value for name, value in os.environ.items() if name.startswith("PIP_")}
        self.env["QUORATE_TIMEOUT"] = str(WAIT)
        self.add_to_path(".venv/bin")
        dev = self.start_cluster()
        printed = self.output("sh", "-ec", f"trap 'kill $! 2>/dev/null || true' EXIT\n{commands}")
        self.press_ctrl_c(dev)

        for expected in ["HELLO", "AGAIN, approved by Ada", "call 3", "hello", "I hold the lock"]:
            self.assertIn(expected, printed)
        self.assertIn("HOSTED", printed)

    def test_local_cluster_finds_the_binary_without_the_path(self) -> None:
        self.assertEqual(self.output(".venv/bin/python", "-c", PYTHON_TEST), "packaged\n")


class NpmPackages(Installation):
    def npm(self, *arguments: str | Path) -> None:
        self.output("npm", *arguments, "--offline", "--ignore-scripts", "--no-audit", "--no-fund")

    def install(self, pattern: str = "*.tgz") -> None:
        (self.home / "package.json").write_text("{}")
        self.npm("install", *self.dist.glob(pattern))

    def test_demo_passes(self) -> None:
        self.install()
        print(self.output("npm", "exec", "--offline", "--", "quorate", "demo"))

    def test_local_cluster_finds_the_binary_after_a_clean_install(self) -> None:
        self.install()
        self.npm("ci")

        printed = self.output("node", "--input-type", "module", "--eval", TYPESCRIPT_TEST)
        self.assertEqual(printed, "packaged\n")

    def test_launcher_passes_on_arguments_input_exit_codes_and_signals(self) -> None:
        self.npm("install", "--global", "--prefix", "global", *self.dist.glob("quorate-cli-*.tgz"))
        self.add_to_path("global/bin")
        dev = self.start_cluster("--nodes", "1")

        command = ["sh", "-c", 'cat; echo "[$0][$1]"; exit 42', "a  *", ""]
        printed = self.output("quorate", "lock", "exit", "--", *command, stdin="in", status=42)
        self.assertEqual(printed, "in[a  *][]\n")

        script = "trap 'exit 43' TERM; trap 'exit 44' USR1; echo ready; while :; do sleep 1; done"
        for sent, status in [(signal.SIGTERM, 43), (signal.SIGUSR1, 44)]:
            holder = self.start("quorate", "lock", sent.name, "--", "sh", "-c", script)
            self.assertEqual(self.first_line(holder), "ready\n")
            holder.send_signal(sent)
            self.assertEqual(holder.wait(WAIT), status)

        self.press_ctrl_c(dev)

    def test_launcher_names_the_missing_package(self) -> None:
        [missing] = self.dist.glob("quorate-cli-[a-z]*.tgz")
        self.install("quorate-cli-[0-9]*.tgz")

        printed = self.output("sh", "-c", "node_modules/.bin/quorate --version 2>&1", status=127)
        self.assertIn(missing.name, printed)


def main() -> None:
    Installation.dist = Path(sys.argv.pop(1)).resolve()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    unittest.main(verbosity=2)


if __name__ == "__main__":
    main()
