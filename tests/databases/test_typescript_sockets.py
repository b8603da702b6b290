"""Compares `node:net` and `node:tls` in the sandbox with those of Node.js."""

import json
import os
import subprocess
from contextlib import ExitStack

from deployed import TIMEOUT, WORKERS, DatabaseTest
from with_cluster import reserve_addresses

PROGRAMS = WORKERS / "typescript/sockets"


class TypeScriptSockets(DatabaseTest):
    ports: dict[str, int]
    constrained: str

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        stack = ExitStack()
        cls.addClassCleanup(stack.close)

        ports = [address.partition(":")[2] for address in reserve_addresses(2, stack)]
        cls.ports = {"plainPort": int(ports[0]), "tlsPort": int(ports[1])}

        certificates = cls.databases.certificates
        certificates._create("constrained", "-addext", "nameConstraints=permitted;DNS:inside.test")
        signer = ["-CA", "constrained.pem", "-CAkey", "constrained.key"]
        certificates._create("outside.test", *signer, "-addext", "basicConstraints=CA:FALSE")
        cls.constrained = certificates.read("constrained.pem").strip()

        line = ["node", PROGRAMS / "server.js", *ports]
        server = subprocess.Popen(line, cwd=certificates.folder, stdout=subprocess.PIPE)
        stack.enter_context(server)
        stack.callback(server.terminate)
        assert server.stdout and server.stdout.readline() == b"ready\n"

        rules = [f"--tcp={host}:{port}" for host in ("localhost", "127.0.0.1") for port in ports]
        variable = f"--env=CONSTRAINED_PEM={cls.constrained}"
        cls.deploy(*rules, variable, program="typescript/sockets/worker.js")

    def test_each_case_gives_the_answer_of_node(self):
        line = ["node", PROGRAMS / "real.js", json.dumps(self.ports)]
        env = os.environ | self.databases.variables() | {"CONSTRAINED_PEM": self.constrained}
        expected = json.loads(subprocess.check_output(line, env=env, timeout=TIMEOUT))

        self.assertEqual(expected["constrainedAuthority"], "error")
        for name, answer in expected.items():
            with self.subTest(name):
                self.assertEqual(self.result("case", [name, self.ports]), answer)

    def test_what_is_unsupported_is_refused_by_name(self):
        refusals = dict(self.result("unsupported", self.ports))

        self.assertIn("createServer of node:net", refusals)
        for what, message in refusals.items():
            self.assertIn(f"the sandbox lacks {what}", message)

    def test_a_connection_beyond_the_limit_fails_alone(self):
        self.assertEqual(self.result("too many", self.ports), ["open"] * 32 + ["EMFILE"])
