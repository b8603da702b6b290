"""A user's test deploys a source file with `LocalCluster`, and operates it with the CLI."""

import json
import os
import subprocess
import tempfile
import threading
import unittest
from pathlib import Path
from typing import Any

from hosting import QUORATE, TIMEOUT
from model import API_KEY, Model
from quorate import QuorateError
from quorate.testing import LocalCluster

ASKING = """
import { Worker } from "quorate";

const worker = new Worker();
worker.task("ask", async (job) => {
  const answer = await fetch(`${process.env.MODEL_URL}/v1/chat/completions`, {
    method: "POST",
    headers: { authorization: `Bearer ${process.env.API_KEY}` },
    body: JSON.stringify({ messages: [{ content: job.text }] }),
  });
  await answer.text();
  return `${answer.status}`;
});
await worker.run();
"""

LOGGING = """
import logging

from quorate import Worker

logging.basicConfig(level=logging.INFO)
worker = Worker(concurrency=16)


@worker.task("note")
async def note(job):
    logging.info("began %s", job.text)
    logging.error("failed %s", job.text)
    return "VERSION"


worker.run()
"""


class LocalClusterTest(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.cluster = self.enterContext(LocalCluster(QUORATE, timeout=TIMEOUT))
        self.client = self.cluster.client(timeout=TIMEOUT)

    def write(self, name: str, text: str) -> Path:
        file = self.folder / name
        file.write_text(text)
        return file

    def quorate(self, *arguments: str | Path) -> str:
        env = os.environ | {"QUORATE_URL": self.cluster.url, "QUORATE_TOKEN": self.cluster.token}
        env["QUORATE_TIMEOUT"] = "15m"
        line = [QUORATE, *arguments]
        done = subprocess.run(line, env=env, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def settings(self) -> Any:
        return self.client.request("GET", "/v1/deployments/worker")["spec"]

    def test_worker_reaches_a_mock_that_started_after_the_cluster(self) -> None:
        model = self.enterContext(Model())
        threading.Thread(target=model.serve_forever, daemon=True).start()
        self.addCleanup(model.shutdown)

        self.cluster.deploy(
            self.write("worker.ts", ASKING),
            env={"MODEL_URL": f"http://{model.host}"},
            secrets={"API_KEY": API_KEY},
            http=[model.host],
        )

        self.assertEqual(self.client.run("ask", "hello", attempts=1).text, "200")
        self.assertEqual(model.prompts, {"hello": 1})

    def test_failed_deploy_raises_the_cause(self) -> None:
        broken = self.write("worker.py", "raise RuntimeError('no such model')\n")
        self.assertRaisesRegex(QuorateError, "no such model", self.cluster.deploy, broken)

    def test_log_lines_have_their_level_and_their_task(self) -> None:
        self.cluster.deploy(self.write("worker.py", LOGGING))
        tasks = [self.client.submit("note", text) for text in ("one", "two")]
        for task in tasks:
            self.client.result(task)

        lines = json.loads(self.quorate("agent", "logs", "--task", tasks[1], "-o", "json"))["lines"]
        self.assertEqual([line["level"] for line in lines], ["info", "error"])
        self.assertIn("began two", lines[0]["text"])
        self.assertIn("failed two", lines[1]["text"])

    def test_rollback_restores_the_previous_source(self) -> None:
        self.cluster.deploy(self.write("worker.py", LOGGING.replace("VERSION", "first")))
        second = LOGGING.replace("VERSION", "second").replace("concurrency=16", "concurrency=2")
        self.cluster.deploy(self.write("worker.py", second))
        self.assertEqual(self.client.run("note", "a").text, "second")

        self.quorate("agent", "rollback", "worker")
        self.assertEqual(self.client.run("note", "a").text, "first")
        self.assertEqual(self.settings()["slots"], 16)

    def test_setup_file_takes_the_concurrency_of_the_source(self) -> None:
        self.write("worker.py", LOGGING)
        setup = self.write("setup.toml", '[[deployment]]\nname = "worker"\nplugin = "worker.py"\n')
        self.quorate("apply", "-f", setup)
        self.assertEqual(self.settings()["slots"], 16)

        self.quorate("export", self.folder / "exported")
        for file in (setup, self.folder / "exported"):
            self.assertIn("nothing to change", self.quorate("apply", "-f", file))
