"""The test helper `quorate.testing.LocalCluster`."""

import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path
from unittest import mock
from urllib.parse import urlsplit

from quorate import QuorateError
from quorate.testing import LocalCluster

WAIT = 120
BINARY = os.environ.get("QUORATE_BIN") or shutil.which("quorate")


def is_served(url):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", urlsplit(url).port)) == 0


class Helper(unittest.TestCase):
    def setUp(self):
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.cache = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.enterContext(mock.patch.object(tempfile, "tempdir", str(self.home)))

    def test_failed_block_leaves_nothing_behind(self):
        user = dict.fromkeys(["HOME", "XDG_STATE_HOME", "XDG_CONFIG_HOME"], str(self.home))
        user |= {"QUORATE_CONTEXT": str(self.home / "context.json"), "QUORATE_BIN": BINARY}
        user |= {"QUORATE_NAMESPACE": "other", "QUORATE_TOKEN": "wrong", "QUORATE_OUTPUT": "table"}
        user["XDG_CACHE_HOME"] = str(self.cache)
        self.enterContext(mock.patch.dict(os.environ, user))
        with self.assertRaises(ZeroDivisionError), LocalCluster(timeout=WAIT) as cluster:
            client, worker = cluster.client(timeout=WAIT), cluster.worker()
            worker.task("shout", process=True)(lambda job: job.text.upper())
            worker.task("hang")(lambda job: job.wait_cancelled())
            cluster.start(worker)
            self.assertEqual(client.result(client.submit("shout", "a")).text, "A")
            self.assertEqual(client.call("echo", "a", timeout=WAIT).text, "a")
            client.submit("hang")
            self.assertEqual(len(list(self.home.iterdir())), 1)

            rejected = cluster.worker(token="wrong")
            rejected.task("a")(print)
            self.assertRaisesRegex(QuorateError, "token", cluster.start, rejected)
            raise ZeroDivisionError
        self.assertFalse(is_served(cluster.url))
        self.assertEqual(list(self.home.iterdir()), [])
        self.assertRaisesRegex(QuorateError, "not running", cluster.client)

    def test_deploy_passes_its_settings_and_raises_the_message_of_the_cli(self):
        with LocalCluster(BINARY, timeout=WAIT) as cluster:
            client = cluster.client(timeout=WAIT)
            settings = {"env": {"A": "b=c"}, "secrets": {"KEY": "k"}, "http": ["127.0.0.1:9"]}
            settings["tcp"] = ["db.test:1"]
            cluster.deploy("dev-echo", name="parrot", flags=["-c", "parrot"], **settings)
            self.assertEqual(client.call("parrot", "a").text, "a")

            spec = client.request("GET", "/v1/deployments/parrot")["spec"]
            self.assertEqual(
                [spec["env"], spec["secrets"], spec["http"], spec["tcp"]],
                [{"A": "b=c"}, ["KEY"], ["127.0.0.1:9"], ["db.test:1"]],
            )

            self.assertRaisesRegex(QuorateError, "absent.py", cluster.deploy, "absent.py")
            with self.assertRaisesRegex(QuorateError, "`http` must be a list"):
                cluster.deploy("dev-echo", http="example.org")

    def test_cluster_stops_when_the_tests_are_killed(self):
        script = f"""
from quorate.testing import LocalCluster
with LocalCluster({BINARY!r}, timeout={WAIT}) as cluster:
    input(cluster.url + "\\n")
"""
        env, pipe = os.environ | {"TMPDIR": str(self.home)}, subprocess.PIPE
        command = [sys.executable, "-c", script]
        with subprocess.Popen(command, env=env, stdin=pipe, stdout=pipe, text=True) as tests:
            url = tests.stdout.readline().strip()
            self.assertTrue(is_served(url))
            tests.kill()
            tests.wait()
        deadline = time.monotonic() + WAIT
        while is_served(url) or any(self.home.iterdir()):
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.05)

    def test_node_inherits_no_collector_or_service_manager(self):
        program = self.home / "program"
        program.write_text('#!/bin/sh\necho "[$OTEL_SERVICE_NAME|$NOTIFY_SOCKET|$OTHER]" >&2\n')
        program.chmod(0o700)
        user = dict.fromkeys(["OTEL_SERVICE_NAME", "NOTIFY_SOCKET", "OTHER"], "set")
        self.enterContext(mock.patch.dict(os.environ, user))
        cluster = LocalCluster(program, timeout=WAIT)
        self.assertRaisesRegex(QuorateError, r"\[\|\|set\]", cluster.__enter__)

    def test_failed_start_says_why(self):
        program = self.home / "program"
        self.assertRaisesRegex(QuorateError, "QUORATE_BIN", LocalCluster(program).__enter__)
        for script, timeout, message in (
            ("echo out of disk >&2", WAIT, "did not start a cluster\nout of disk"),
            ("sleep 600", 0.1, "has not started in time"),
        ):
            program.write_text(f"#!/bin/sh\n{script}\n")
            program.chmod(0o700)
            cluster = LocalCluster(program, timeout=timeout)
            self.assertRaisesRegex(QuorateError, message, cluster.__enter__)
            self.assertEqual(list(self.home.iterdir()), [program])
