"""Runs the commands of the council's guide that read the files of `quorate dev --data`.

tests/manual runs the rest of the page.
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
import unittest
from contextlib import suppress
from pathlib import Path

from waiting import WAIT

GUIDE = Path(__file__).resolve().parents[4] / "docs/guides/council.md"


def own_blocks() -> list[str]:
    pattern = rf"<!-- test: skip {Path(__file__).name} runs it -->\n```sh\n(.*?)```"
    return re.findall(pattern, GUIDE.read_text(), re.DOTALL)


def kill_group(leader: int) -> None:
    with suppress(ProcessLookupError):
        os.killpg(leader, signal.SIGKILL)


class CouncilGuide(unittest.TestCase):
    def setUp(self) -> None:
        self.home = self.enterContext(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        self.env = {"HOME": self.home, "PATH": path, "QUORATE_TIMEOUT": str(WAIT)}

    def start(self, script: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            ["sh", "-ec", script],
            cwd=self.home,
            env=self.env,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self.enterContext(process)
        self.addCleanup(kill_group, process.pid)
        return process

    def shell(self, script: str) -> subprocess.CompletedProcess[str]:
        command = ["sh", "-ec", script]
        return subprocess.run(
            command, cwd=self.home, env=self.env, capture_output=True, text=True, check=False
        )

    def test_certificates_members_and_pins(self) -> None:
        start_cluster, *commands = own_blocks()
        self.assertTrue(commands)

        dev = self.start(f"exec {start_cluster.strip()} --output json")
        self.addCleanup(dev.wait, WAIT)
        self.addCleanup(dev.terminate)
        self.assertIn("urls", dev.stdout.readline())

        certificate = "quorate decide budget 1200\nquorate bft get 1 --out 1.cert --chain chain\n"
        ended = self.shell(certificate + "".join(commands))
        self.assertEqual(ended.returncode, 0, ended.stderr)
