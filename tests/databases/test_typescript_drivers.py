"""Deploys workers/typescript/drivers.ts and imported.ts, which use pg and ioredis."""

import itertools
import uuid

from database_servers import HOST
from deployed import TURNS, DatabaseTest, site

from quorate import QuorateError

USES = list(itertools.product(["pg", "ioredis"], [False, True]))


def note(driver, is_tls):
    key = uuid.uuid4().hex
    return [driver, is_tls, key, f"crème {key}"]


class DriverTest(DatabaseTest):
    program = "typescript/drivers.ts"

    @classmethod
    def setUpClass(cls):
        site().databases.postgres.query("CREATE TABLE IF NOT EXISTS memos (key text, value text)")
        super().setUpClass()

    def stored(self, driver, key):
        if driver == "pg":
            return self.databases.postgres.query(f"SELECT value FROM memos WHERE key = '{key}'")
        return self.databases.redis.command("GET", key)

    def write_and_read_with_each_client(self):
        """Returns the number of such tasks that the instance has run before."""
        notes = [note(*use) for use in USES]
        result = self.result("notes", notes)

        for (driver, _is_tls, key, value), read in zip(notes, result["values"], strict=True):
            self.assertEqual([read, self.stored(driver, key)], [value, value])
        return result["earlierTasks"]


class TypeScriptDrivers(DriverTest):
    def connect(self, driver, tls, **options):
        return self.result("connect", [driver, {"ssl" if driver == "pg" else "tls": tls} | options])

    def authority(self, name="ca"):
        return {"ca": self.databases.certificates.read(f"{name}.pem")}

    def test_each_driver_writes_and_reads(self):
        self.write_and_read_with_each_client()

    def test_concurrent_turns_share_a_client_and_keep_their_contexts(self):
        for use in USES:
            with self.subTest(use):
                notes = [note(*use) for _turn in range(TURNS)]
                expected = [[value, key] for _driver, _is_tls, key, value in notes]
                self.assertEqual(self.turns("turn", notes), expected)

    def test_large_values_arrive_whole(self):
        for use in USES:
            with self.subTest(use):
                self.assertIs(self.result("large", note(*use)), True)

    def test_the_server_sees_whether_a_client_has_tls(self):
        self.assertIs(self.connect("pg", False), False)
        self.assertIs(self.connect("pg", self.authority()), True)
        self.assertIs(self.connect("pg", self.authority(), enableChannelBinding=True), True)
        self.assertIs(self.connect("ioredis", self.authority()), True)

    def test_an_untrusted_certificate_is_refused(self):
        for driver, tls in itertools.product(["pg", "ioredis"], [{}, self.authority("stranger")]):
            with self.subTest(driver=driver, has_ca=bool(tls)):
                error = self.connect(driver, tls)
                self.assertIn("certificate verify failed", error["message"])

    def test_a_program_may_turn_verification_off(self):
        self.assertIs(self.connect("pg", {"rejectUnauthorized": False}, host="127.0.0.1"), True)

    def test_a_wrong_name_is_refused(self):
        for driver in ("pg", "ioredis"):
            with self.subTest(driver):
                error = self.connect(driver, self.authority(), host="127.0.0.1")
                self.assertEqual(error["code"], "ERR_TLS_CERT_ALTNAME_INVALID")

    def test_a_port_that_is_not_allowed_is_refused_with_its_flag(self):
        port = self.databases.forbidden_port
        for driver in ("pg", "ioredis"):
            with self.subTest(driver):
                error = self.connect(driver, None, port=port)
                self.assertEqual(error["code"], "EACCES")
                self.assertIn(f"--tcp {HOST}:{port}", error["message"])
        self.await_log(f"--tcp {HOST}:{port}")


class TypeScriptRestarts(DriverTest):
    def test_an_idle_instance_notices_that_its_servers_have_restarted(self):
        self.write_and_read_with_each_client()

        self.databases.postgres.restart()
        self.databases.redis.restart()

        earlier_tasks = self.write_and_read_with_each_client()
        self.assertEqual(earlier_tasks, 1)


class TypeScriptImports(DatabaseTest):
    def test_top_level_code_may_wait_for_its_servers(self):
        self.deploy(program="typescript/imported.ts")
        self.assertEqual(self.result("imported"), [{"greeting": "imported"}])

    def test_a_deploy_says_why_top_level_code_cannot_connect(self):
        forbidden = self.databases.forbidden_port
        for port, words in {
            forbidden: f"--tcp {HOST}:{forbidden}",
            self.databases.closed_port: "connect in a handler",
        }.items():
            with self.subTest(words), self.assertRaisesRegex(QuorateError, words):
                self.deploy(f"--env=OTHER_PORT={port}", program="typescript/imported.ts")
