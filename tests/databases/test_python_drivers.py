"""Deploys workers/python/drivers.py, which uses pg8000 and redis."""

import itertools
import uuid

from database_servers import HOST, PASSWORD
from deployed import TIMEOUT, TURNS, DatabaseTest, site
from with_cluster import until

BLOCKING = ["pg8000", "redis"]
DRIVERS = [*BLOCKING, "redis.asyncio"]
WITH_AND_WITHOUT_TLS = [False, True]


def unique():
    return uuid.uuid4().hex


class DriverTest(DatabaseTest):
    program = "python/drivers.py"

    @classmethod
    def setUpClass(cls):
        site().databases.postgres.query("CREATE TABLE IF NOT EXISTS notes (key text, value text)")
        super().setUpClass()

    def stored(self, driver, key):
        if driver == "pg8000":
            return self.databases.postgres.query(f"SELECT value FROM notes WHERE key = '{key}'")
        return self.databases.redis.command("GET", key)

    def assert_writes_and_reads(self, handler, driver, is_tls):
        key = unique()
        self.assertEqual(self.result(handler, [driver, is_tls, key, "crème"]), ["crème"])
        self.assertEqual(self.stored(driver, key), "crème")


class PythonDrivers(DriverTest):
    def test_each_driver_writes_and_reads_from_each_kind_of_handler(self):
        for handler, drivers in {
            "plain_handler": BLOCKING,
            "plain_handler_with_step": BLOCKING,
            "async_handler": DRIVERS,
            "async_handler_with_step": DRIVERS,
        }.items():
            for driver, is_tls in itertools.product(drivers, WITH_AND_WITHOUT_TLS):
                with self.subTest(handler=handler, driver=driver, is_tls=is_tls):
                    self.assert_writes_and_reads(handler, driver, is_tls)

    def test_each_driver_works_at_import(self):
        expected = {"pg8000": [["imported"]], "redis": "imported", "redis.asyncio": "imported"}
        self.assertEqual(self.result("imported"), expected)

    def test_a_plain_handler_may_run_a_loop_of_its_own(self):
        for is_tls in WITH_AND_WITHOUT_TLS:
            self.assertEqual(self.result("own_loop", is_tls), ["looped"])

    def test_large_values_arrive_whole(self):
        for is_tls in WITH_AND_WITHOUT_TLS:
            self.assertEqual(self.result("large_values", is_tls), [True] * 3)

    def test_scram_binds_to_the_channel_over_tls(self):
        self.assertEqual(self.result("encryption", True), [True, "SCRAM-SHA-256-PLUS"])
        self.assertEqual(self.result("encryption", False), [False, "SCRAM-SHA-256"])

    def test_certificates_are_verified(self):
        for driver in BLOCKING:
            self.assertIn("certificate verify failed", self.failure("untrusted", driver))
            self.assertIn("hostname mismatch", self.failure("wrong_name", driver))

    def test_the_log_names_the_flag_for_a_port_that_is_not_allowed(self):
        port = self.databases.forbidden_port
        self.assertIn("Can't create a connection", self.failure("other_port", port))
        self.await_log(f"--tcp {HOST}:{port}")

    def test_the_password_of_a_url_is_redacted(self):
        error = self.failure("leaking_url")
        self.assertIn("cannot reach redis://:[redacted]@", error)
        self.await_log("connecting to redis://:[redacted]@")
        self.assertNotIn(PASSWORD, error + self.log())


class PythonTurns(DriverTest):
    def test_turns_wait_for_each_other_in_the_server(self):
        for driver, is_tls in itertools.product(DRIVERS, WITH_AND_WITHOUT_TLS):
            with self.subTest(driver=driver, is_tls=is_tls):
                capability = "plain_turn" if driver in BLOCKING else "async_turn"
                messages = [[driver, is_tls, unique(), TURNS]] * TURNS
                self.assertEqual(self.turns(capability, messages), [TURNS] * TURNS)


class PythonRestarts(DriverTest):
    def test_each_driver_reconnects_after_its_server_restarts(self):
        uses = list(itertools.product(DRIVERS, WITH_AND_WITHOUT_TLS))
        for driver, is_tls in uses:
            self.assert_writes_and_reads("async_handler_with_step", driver, is_tls)

        self.databases.postgres.restart()
        self.databases.redis.restart()
        for driver, is_tls in uses:
            with self.subTest(driver=driver, is_tls=is_tls):
                self.assert_writes_and_reads("async_handler_with_step", driver, is_tls)


class PythonSharing(DriverTest):
    def setUp(self):
        # An instance in which attempts have held each other up would no longer be shared.
        self.renew()

    def start(self, capability, input):
        return self.client.submit(capability, input, attempts=1)

    def json_of(self, task):
        return self.client.result(task, timeout=TIMEOUT).json()

    def test_turns_in_one_instance_each_get_their_own_answer(self):
        for driver, is_tls in itertools.product(BLOCKING, WITH_AND_WITHOUT_TLS):
            with self.subTest(driver=driver, is_tls=is_tls):
                group = unique()
                values = [unique() for _turn in range(TURNS)]
                messages = [[group, TURNS, driver, is_tls, value, value] for value in values]

                instances, answers = zip(*self.turns("sharing_turn", messages), strict=True)
                self.assertEqual((len(set(instances)), list(answers)), (1, values))
            self.renew()

    def test_slow_steps_take_turns_with_a_lock_a_pool_and_a_lock_in_the_server(self):
        for kind in ("lock", "pool", "row"):
            with self.subTest(kind):
                input = [unique(), 3, kind]
                tasks = [self.start("contending_step", input) for _task in range(3)]
                self.assertEqual([self.json_of(task)[0] for task in tasks], tasks)
            self.renew()

    def test_a_handler_that_blocks_takes_turns_with_a_step(self):
        for kind in ("lock", "pool", "row"):
            with self.subTest(kind):
                input = [unique(), 2, kind]
                tasks = [self.start("contending_step", input)]
                tasks += [self.start("contending_handler", input)]
                self.assertEqual([self.json_of(task)[0] for task in tasks], tasks)
            self.renew()

    def test_async_handlers_go_on_while_a_step_waits(self):
        group = unique()
        consumer = self.start("consumer", [group, 2])
        self.start("producer", [group, 2])
        self.assertEqual(self.json_of(consumer), [group, "pushed"])

    def test_a_timeout_ends_a_read_and_nobody_else_waits_for_its_answer(self):
        failure, answer = self.result("timed_out_step")
        self.assertIn("took longer than 2 s", failure)
        self.assertEqual(answer, "fresh")

    def test_a_cancel_ends_a_read_and_closes_its_connection(self):
        def blocked_clients():
            return self.databases.redis.command("CLIENT", "LIST").count("flags=b ")

        for capability in ("blocked_handler", "blocked_loop", "blocked_step", "blocked_task"):
            with self.subTest(capability):
                task = self.start(capability, unique())
                until("the read", lambda: blocked_clients() == 1)
                self.client.cancel(task)

                self.assertEqual(self.client.wait(task, timeout=TIMEOUT).state, "cancelled")
                until("the connection to close", lambda: blocked_clients() == 0)
                self.assert_writes_and_reads("async_handler", "redis", True)
