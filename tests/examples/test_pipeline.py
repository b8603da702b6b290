"""Runs the tutorial's pipeline on three servers, and kills its processes at chosen places."""

import json
import os
import queue
import signal
import subprocess
import sys
import tempfile
import threading
import unittest
from contextlib import ExitStack
from pathlib import Path
from typing import IO

from with_cluster import Cluster

from programs import EXAMPLES, TIMEOUT, code_blocks
from quorate import Client

SEARCH = EXAMPLES / "search"
RESULT = "indexed 12 passages of 4 documents"
PROMPT = "Write the index? (yes/no) "

# The tutorial's worker. It prints "before ENTRY" and "after ENTRY" around the code of each journal
# entry, and each time stands still until it reads a line.
GATED_WORKER = """
import threading
import worker as app

lock = threading.Lock()

def gated(function, name):
    def run(*arguments):
        with lock:
            input(f"before {name(*arguments)}\\n")
        result = function(*arguments)
        with lock:
            input(f"after {name(*arguments)}\\n")
        return result
    return run

app.split = gated(app.split, lambda *_: "split")
app.write = gated(app.write, lambda *_: "write")
app.worker._handlers["embed"] = gated(app.embed_document, lambda job: f"embed/{job.json()['name']}")
app.worker.run()
"""
# "approval" is reached when the driver asks for it.
PLACES = [
    "after split",
    "before embed/garden.txt",
    "after embed/sky.txt",
    "approval",
    "after write",
]


class Pipeline(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        stack = cls.enterClassContext(ExitStack())
        cls.home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cls.cluster = Cluster(os.environ["QUORATE_BIN"], cls.home, stack)

    def setUp(self) -> None:
        self.events: queue.Queue[tuple[subprocess.Popen[str], str]] = queue.Queue()
        self.name = self._testMethodName[5:45]
        self.index = self.home / f"{self.name}.json"
        self.env = os.environ | self.cluster.settings | {"QUORATE_NAMESPACE": self.name}
        self.client = Client(
            self.cluster.urls,
            token=self.env["QUORATE_TOKEN"],
            ca_cert=self.env["QUORATE_CA_CERT"],
            namespace=self.name,
            timeout=TIMEOUT,
        )
        self.enterContext(self.client)

    def python(self, *arguments: str) -> subprocess.Popen[str]:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
        line = [sys.executable, "-u", *arguments]
        process = self.enterContext(subprocess.Popen(line, cwd=SEARCH, env=self.env, **pipes))
        self.addCleanup(process.kill)
        return process

    def build(self) -> subprocess.Popen[str]:
        return self.python("build.py", "run", "documents", str(self.index))

    def follow(self, process: subprocess.Popen[str]) -> subprocess.Popen[str]:
        """Queues the lines that a process prints, and its prompt as "approval"."""

        def read(output: IO[str]) -> None:
            line = ""
            with output:
                while character := output.read(1):
                    if (line := line + character).endswith(("\n", PROMPT)):
                        self.events.put((process, "approval" if line == PROMPT else line.strip()))
                        line = ""
            self.events.put((process, "exited"))

        own_copy = open(os.dup(process.stdout.fileno()))  # noqa: SIM115 - the thread closes it
        threading.Thread(target=read, args=(own_copy,), daemon=True).start()
        return process

    def expected_index(self) -> str:
        """Builds the index in one process, without a cluster."""
        program = """
import json, worker
print(json.dumps([
    {"document": it["name"], "passage": passage, "vector": worker.embed(passage)}
    for it in worker.split("documents") for passage in it["passages"]
]), end="")
"""
        return self.python("-c", program).communicate(timeout=TIMEOUT)[0]

    def recorded(self) -> set[str]:
        [task] = self.client.tasks(roots=True)
        return {entry.name for entry in self.client.journal(task.id) if entry.settled}

    def run_killing(self, *victims: str) -> None:
        """Kills and restarts the victims at each of the places."""
        starts = {
            "driver": lambda: self.follow(self.build()),
            "worker": lambda: self.follow(self.python("-c", GATED_WORKER)),
        }
        live = {role: start() for role, start in starts.items()}
        places, recorded, ids = set(PLACES), set(), set()
        while True:
            process, event = self.events.get(timeout=TIMEOUT)
            if process not in live.values():
                continue
            self.assertNotEqual(event, "exited")
            if event == RESULT:
                break
            if event.startswith("task "):
                ids.add(event)
            if not event.startswith(("before ", "after ", "approval")):
                continue
            if event.startswith("before "):
                self.assertNotIn(event.removeprefix("before "), recorded, "it has run again")
            # `recorded` is read before the code goes on, so it predates the start of the next step.
            now = self.recorded()
            self.assertLessEqual(recorded, now, "the journal has lost entries")
            recorded = now
            if event == "approval":
                self.assertFalse(self.index.exists())
            if event in places:
                places.remove(event)
                servers = self.cluster.nodes if "servers" in victims else {}
                doomed = [*servers.values(), *(live[role] for role in live if role in victims)]
                for victim in doomed:
                    victim.kill()
                for victim in doomed:
                    self.assertEqual(victim.wait(), -signal.SIGKILL)
                self.restart_servers(list(servers))
                live |= {role: starts[role]() for role in live if role in victims}
            if process in live.values():
                process.stdin.write("yes\n")
        self.assertEqual((places, len(ids)), (set(), 1))
        self.assertEqual(len(list(self.client.tasks())), 5)
        self.assertEqual(self.index.read_text(), self.expected_index())

    def restart_servers(self, indexes: list[int]) -> None:
        # Concurrently, because a server may need a quorum before it reports its start.
        threads = [threading.Thread(target=self.cluster.start, args=(it,)) for it in indexes]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    def test_driver_is_killed(self) -> None:
        self.run_killing("driver")

    def test_only_worker_is_killed(self) -> None:
        self.run_killing("worker")

    def test_all_servers_are_killed(self) -> None:
        self.run_killing("servers")

    def test_everything_is_killed_at_once(self) -> None:
        self.run_killing("driver", "worker", "servers")

    def test_approved_index_answers_searches(self) -> None:
        self.python("worker.py")
        output, _ = self.build().communicate("yes\n", timeout=TIMEOUT)
        self.assertIn(f"embedded 4 of 4 documents\n{PROMPT}{RESULT}\n", output)
        self.assertEqual(self.index.read_text(), self.expected_index())
        for query, answer in [
            ("How do I fix a flat tire?", "bicycles.txt: To mend a puncture"),
            ("Why does the sea rise and fall?", "sky.txt: The tides follow"),
        ]:
            request = json.dumps({"index": str(self.index), "query": query})
            line = [self.cluster.quorate, "call", "search", "--input", request]
            self.assertIn(answer, subprocess.check_output(line, env=self.env, text=True))

    def test_refusal_writes_no_index(self) -> None:
        self.python("worker.py")
        output, _ = self.build().communicate("no\n", timeout=TIMEOUT)
        self.assertIn(f"{PROMPT}not approved\n", output)
        self.assertFalse(self.index.exists())


class Tutorial(unittest.TestCase):
    def test_quoted_code_is_that_of_the_examples(self) -> None:
        sources = "".join(file.read_text() for file in EXAMPLES.rglob("*.py"))
        blocks = code_blocks("start/tutorial.md", "python")
        self.assertTrue(blocks)
        for block in blocks:
            self.assertIn(block, sources)
