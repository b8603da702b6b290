"""A worker's default version, and workers that newer code replaces."""

import importlib
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from deploying import Case, cluster
from waiting import WAIT, until


def setUpModule():
    unittest.enterModuleContext(cluster)


APPLICATION = {
    "main.py": """
from quorate import Worker
import prices, vendored

worker = Worker()

@worker.task
def order(job):
    from shop import shipping as late
    return prices.BOOK

print(worker._code_version())
""",
    "prices.py": "BOOK = 10\n",
    "shop/__init__.py": "",
    "shop/shipping.py": "from .zones import FAR\n",
    "shop/zones.py": "FAR = 5\n",
    "unused.py": "",
    "site-packages/vendored.py": "",
}


class Versions(unittest.TestCase):
    def version(self, edited=None):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name, source in APPLICATION.items():
            (folder / name).parent.mkdir(exist_ok=True)
            (folder / name).write_text(source + ("EDITED = True\n" if name == edited else ""))

        main = "import runpy, sys; sys.path.append('site-packages'); runpy.run_module('main')"
        command = [sys.executable, "-c", main]
        return subprocess.check_output(command, cwd=folder, text=True, timeout=WAIT)

    def test_version_follows_only_the_code_that_the_application_imports(self):
        original = self.version()
        for name in ("unused.py", "site-packages/vendored.py"):
            self.assertEqual(self.version(name), original, name)
        for name in ("main.py", "prices.py", "shop/zones.py"):
            self.assertNotEqual(self.version(name), original, name)


class SideBySide(Case):
    def test_run_stays_with_the_code_that_continued_it(self):
        def old(job):
            return job.signal("close").text

        def new(job):
            job.step("mail", self.note, "mail")
            for number in range(5):
                job.signal(f"message/{number}")

        self.flow(new)
        id = self.begin()
        self.suspended(id, "message/0")
        cluster.start(self.build(tasks={"flow": old}))
        self.assertEqual(len({agent.version for agent in self.client.agents()} - {None}), 2)

        for number in range(5):
            self.wake(id, f"message/{number}")
        self.assertEqual((self.ended(id).state, self.ran), ("completed", ["mail"]))


STARTS_A_WORKER = """
from test_workflows import cluster

{variable} = cluster.worker({name!r}, namespace={namespace!r})
{variable}.task("flow")(lambda job: {answer!r})
cluster.start({variable})
"""


class Replacements(Case):
    def source(self, answer, name=None, variable="worker"):
        return STARTS_A_WORKER.format(
            variable=variable, name=name, namespace=self.namespace, answer=answer
        )

    def assert_only_the_new_code_serves(self, old):
        until(lambda: not old._registered.is_set())
        answers = {self.result(self.begin()).text for _ in range(5)}
        self.assertEqual(answers, {"newer"})

    def test_worker_yields_to_a_newer_one_of_its_name(self):
        workers = [cluster.worker("shop", namespace=self.namespace) for _ in range(2)]
        for worker, answer in zip(workers, ("old", "newer"), strict=True):
            worker.task("flow")(lambda job, answer=answer: answer)
            cluster.start(worker)

        self.assert_only_the_new_code_serves(workers[0])
        self.assertEqual([agent.record["incarnation"] for agent in self.client.agents()], [2])

    def test_worker_that_was_only_removed_registers_again(self):
        self.flow(lambda job: "back")
        [agent] = self.client.agents()
        incarnation = agent.record["incarnation"]
        self.client.request("DELETE", f"/v1/agents/{agent.id}", incarnation=incarnation)
        self.assertEqual(self.result(self.begin()).text, "back")

    def test_reloaded_module_replaces_its_worker(self):
        folder = self.enterContext(tempfile.TemporaryDirectory())
        self.enterContext(mock.patch.object(sys, "path", [folder, *sys.path]))
        self.addCleanup(sys.modules.pop, "reloaded")
        Path(folder, "reloaded.py").write_text(self.source("old"))
        module = importlib.import_module("reloaded")
        old = module.worker

        Path(folder, "reloaded.py").write_text(self.source("newer"))
        importlib.reload(module)
        self.assert_only_the_new_code_serves(old)

    def run_cell(self, source, variables):
        exec(compile(source, "<cell>", "exec"), variables)  # noqa: S102 - as a notebook does

    def test_cell_that_runs_again_replaces_its_worker(self):
        variables = {}
        self.run_cell(self.source("old"), variables)
        old = variables["worker"]
        self.run_cell(self.source("newer"), variables)
        self.assert_only_the_new_code_serves(old)

    def test_workers_that_a_program_makes_on_purpose_all_run(self):
        variables = {}
        with mock.patch("quorate._serving.Service.give_way") as drain:
            self.run_cell(self.source("a") + self.source("b"), variables)
            self.run_cell(self.source("c", variable="other"), variables)
        drain.assert_not_called()
        self.assertEqual([agent.status for agent in self.client.agents()], ["up"] * 3)
