"""Runs the vote in the council's guide, on a cluster of its own that has a council."""

import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import unittest
from contextlib import suppress
from pathlib import Path

from waiting import WAIT, until

GUIDE = Path(__file__).resolve().parents[4] / "docs/guides/council.md"


def blocks(text: str) -> list[str]:
    return re.findall(r"```\w+\n(.*?)```", text, re.DOTALL)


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

    def is_feature_level_raised(self) -> bool:
        shown = self.shell("quorate cluster feature-level show --output json")
        nodes = json.loads(shown.stdout)["nodes"] if shown.returncode == 0 else []
        return bool(nodes) and all(node["feature_level"] == node["knows_level"] for node in nodes)

    def test_vote_is_certified_and_cannot_be_replaced(self) -> None:
        guide = GUIDE.read_text()
        section = guide.split("## Certifying a swarm's vote")[1].split("\n## ")[0]
        reviewer, start_reviewers, vote = blocks(section)
        [outcome] = re.findall(r"certifies `(.*?)`", section)
        Path(self.home, "reviewer.py").write_text(reviewer)

        dev = self.start(f"exec {blocks(guide)[0].strip()} --output json")
        self.addCleanup(dev.wait, WAIT)
        self.addCleanup(dev.terminate)
        self.assertIn("urls", dev.stdout.readline())
        until(self.is_feature_level_raised)
        self.start(f"{start_reviewers}wait")
        members = "quorate swarm members reviewers"
        until(lambda: {"ada", "ben", "cy"} <= set(self.shell(members).stdout.split()))

        decided = self.shell(vote)
        self.assertEqual(decided.returncode, 0, decided.stderr)
        self.assertIn(outcome, self.shell("quorate bft ls --topic purchase").stdout)

        replaced = self.shell(vote.replace("reviewers 1200", "reviewers 1800"))
        self.assertEqual(replaced.returncode, 4, replaced.stderr)
