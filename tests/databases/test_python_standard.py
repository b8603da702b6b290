"""Deploys workers/python/standard.py, which uses `socket`, `ssl`, `select` and asyncio."""

import json
import os
import subprocess
import sys

from database_servers import PASSWORD
from deployed import WORKERS, DatabaseTest, site
from with_cluster import until

ASYNC_CASES = ["streams", "streams_with_tls", "starting_tls", "protocols", "failures_of_streams"]


class PythonStandardLibrary(DatabaseTest):
    program = "python/standard.py"

    @classmethod
    def setUpClass(cls):
        folder = site().project / "certificates"
        folder.mkdir()
        (folder / "ca.pem").write_text(site().databases.certificates.read("ca.pem"))
        cls.flags = (f"--mount={folder}:/certificates",)
        super().setUpClass()

        env = os.environ | cls.databases.variables() | {"DB_PASSWORD": PASSWORD}
        line = [sys.executable, WORKERS / "python/cases.py"]
        cls.answers = json.loads(subprocess.check_output(line, env=env))

    def test_each_case_answers_as_cpython_does(self):
        for name, expected in self.answers.items():
            with self.subTest(name):
                self.assertEqual(self.result("case", name), [expected])

    def test_asyncio_also_does_on_the_loop_of_the_handlers(self):
        for name in ASYNC_CASES:
            with self.subTest(name):
                self.assertEqual(self.result("case_on_shared_loop", name), [self.answers[name]])

    def test_top_level_code_may_load_an_authority_from_a_mount(self):
        self.assertEqual(self.result("mounted_authority"), ["+OK\r\n"])

    def test_the_rest_is_refused_by_name(self):
        for name, cause in {
            "listening": "the sandbox cannot listen",
            "source address": "or bind a socket to an address",
            "udp": "the sandbox has no UDP",
            "unix": "the sandbox has no sockets other than outgoing TCP",
            "pair": "the sandbox has no socket pairs",
            "lookup": "the sandbox resolves a name only when it connects",
            "peeking": "the sandbox has only the flags",
            "asyncio server": "the sandbox cannot listen",
            "asyncio udp": "the sandbox has no UDP",
            "asyncio unix": "the sandbox has no Unix sockets",
            "memory tls": "the sandbox has no `wrap_bio`",
            "unwrapping": "the sandbox cannot take TLS off",
            "older tls": "the context forbids TLSv1.3",
            "https with certificate": "the sandbox cannot present or pin a certificate",
            "missing authority": "No such file or directory: '/missing.pem'",
        }.items():
            with self.subTest(name):
                self.assertIn(cause, self.failure("refused", name))


class PythonConnections(DatabaseTest):
    """Each test starts with an instance that has no connections, and has never been shared."""

    program = "python/standard.py"

    def setUp(self):
        self.renew()

    def test_an_instance_has_a_limit(self):
        count, error, reply = self.result("exhausting")
        self.assertEqual((count, reply), (32, "+OK\r\n"))
        self.assertIn("limit of 32 connections", error)
        self.await_log("limit of 32 connections")

    def test_they_outlive_their_attempt_and_close_with_their_instance(self):
        def is_open():
            return "name=held " in self.databases.redis.command("CLIENT", "LIST")

        self.assertEqual(self.result("holding", "held"), ["+OK\r\n+OK\r\n"])
        self.assertTrue(is_open())

        self.renew()
        until("the connection to close", lambda: not is_open())
