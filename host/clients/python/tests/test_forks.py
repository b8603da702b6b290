"""A worker and a client that were created before a fork."""

import os
import subprocess
import sys
import unittest
from pathlib import Path

import test_workflows
from test_workflows import cluster
from waiting import WAIT, until


def setUpModule():
    unittest.enterModuleContext(cluster)


class Forks(test_workflows.Case):
    def test_each_fork_has_its_own_name_and_connections(self):
        self.serve()
        env = os.environ | {
            "QUORATE_URL": cluster.url,
            "QUORATE_TOKEN": cluster.token,
            "QUORATE_NAMESPACE": self.namespace,
        }
        line = [sys.executable, Path(__file__).with_name("forked_workers.py")]
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        parent = self.enterContext(subprocess.Popen(line, env=env, text=True, **pipes))

        def incarnations():
            return [one.record["incarnation"] for one in self.client.agents(capability="count")]

        until(lambda: sum(incarnations()) >= 3)
        self.assertEqual(incarnations(), [1, 1, 1])

        for id in [self.submit("count") for _ in range(6)]:
            self.result(id)
        self.assertEqual(self.client.get("forks/count").version, 6)

        output, errors = parent.communicate(timeout=WAIT)
        self.assertEqual(output, "DONE\n", errors)
        self.assertNotIn("Unclosed", errors)
