"""Mistakes that the library reports before it sends anything."""

import math
import socket
import unittest
from datetime import UTC, datetime, timedelta

from quorate import AsyncClient, Client, Job, QuorateError, RetryLater, Worker

DURATIONS = ["delay", "backoff", "backoff_max"]
DURATIONS += [f"{name}_timeout" for name in ("queue", "start", "run", "heartbeat")]


class Options(unittest.TestCase):
    def setUp(self):
        # Nothing listens at this reserved port.
        reserved = self.enterContext(socket.socket())
        reserved.bind(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{reserved.getsockname()[1]}"
        self.client = self.enterContext(Client(self.url, timeout=0))

    def assert_named(self, function, *arguments, **option):
        [name] = option
        with self.subTest(**option), self.assertRaisesRegex(QuorateError, f"`{name}` must be"):
            result = function(*arguments, **option)
            if hasattr(result, "__enter__"):
                result.__enter__()

    def test_wrong_duration_names_its_option(self):
        client, job = self.client, Job(b"", "id", "a", "", 1, None)
        for wrong in ("soon", "25", False, True, math.nan, datetime.now(UTC)):
            for name in DURATIONS:
                self.assert_named(client.submit, "a", **{name: wrong})
            for method in (client.wait, client.result, client.call, client.stream, client.lock):
                self.assert_named(method, "a", timeout=wrong)
            for method in (client.broadcast, client.call_leader):
                self.assert_named(method, "a", timeout=wrong)
            for method in (client.lease, client.lock):
                self.assert_named(method, "a", ttl=wrong)
            self.assert_named(client.gossip_put, "a", "", ttl=wrong)
            self.assert_named(client.submit_many, "a", [1], delay=wrong)
            self.assert_named(client.add_schedule, "a", "@daily", "a", backoff=wrong)
            self.assert_named(AsyncClient, self.url, timeout=wrong)
            self.assert_named(Worker, drain_timeout=wrong)
            self.assert_named(RetryLater, delay=wrong)
            self.assert_named(job.wait_cancelled, timeout=wrong)
        for wrong in (-1, math.inf):
            self.assert_named(client.submit, "a", delay=wrong)
        self.assert_named(RetryLater, delay=timedelta(days=31))
        self.assertEqual(RetryLater(timedelta(minutes=2)).delay, 120)
        self.assertFalse(job.wait_cancelled(timedelta(0)))

    def test_duration_takes_the_spellings_of_the_command_line(self):
        for seconds, spellings in (
            (90, ["90s", "+90 s", " 90S\n", "1.5m", "1m30s", "1 min 30 secs"]),
            (0.5, [".5s", "500MS", "500 milliseconds", "500_000us", "500000\u00b5s"]),
            (14 * 86_400, ["14d", "2 weeks", "13 days 24h"]),
        ):
            self.assertEqual({RetryLater(text).delay for text in spellings}, {seconds})
        for wrong in ("", "s", "-1s", "1h-5m", "1.2.3s", "1 5s", "1,5s", "1h30", "1M", "1m1min"):
            self.assert_named(RetryLater, delay=wrong)

    def test_name_that_a_url_would_change_is_refused(self):
        client = self.client
        for name in ("/.", "/.."):
            for method in (client.delete, client.remove_quota, client.pause_queue, client.call):
                self.assertRaisesRegex(QuorateError, "a URL cannot name", method, name)

    def test_call_needs_a_finite_timeout(self):
        client = self.client
        for method in (client.call, client.stream, client.broadcast, client.call_leader):
            self.assert_named(method, "a", timeout=math.inf)

    def test_time_must_be_a_datetime(self):
        for wrong in (0, False, "", 3600, timedelta(hours=1), "2100-01-01T00:00:00Z"):
            self.assert_named(self.client.submit, "a", deadline=wrong)
            self.assert_named(self.client.submit, "a", not_before=wrong)

    def test_other_wrong_types_name_their_option(self):
        client = self.client
        for wrong in ("a=1,b=2", {"a": 1}):
            self.assert_named(client.submit, "a", labels=wrong)
            self.assert_named(client.tasks, labels=wrong)
        for wrong in ("text", b"bytes", {"a": 1}, 5):
            self.assert_named(client.submit_many, "a", inputs=wrong)
        self.assert_named(client.submit, "a", fields=[])
        self.assert_named(client.submit, capability=print)
        self.assert_named(client.submit, "a", attempts="3")
        self.assert_named(client.tasks, limit=-1)
        self.assert_named(client.add_schedule, "a", "@daily", "a", time_zone=2)
        self.assert_named(Worker, concurrency="4")
        self.assertRaisesRegex(TypeError, "'retries'", client.submit_many, "a", [1], retries=3)
        self.assertRaisesRegex(TypeError, "'delay'", client.add_schedule, "a", "", "a", delay=3)

    def test_value_that_json_cannot_hold_is_located(self):
        for value, message in (
            ({"scores": [1, math.nan]}, "NaN at $['scores'][1] is not JSON serializable"),
            (-math.inf, "-Infinity at $ is not JSON serializable"),
            ([{"tags": {1}}], "the set at $[0]['tags'] is not JSON serializable"),
        ):
            with self.assertRaises((ValueError, TypeError)) as raised:
                self.client.submit("a", value)
            self.assertEqual(str(raised.exception), message)

    def test_both_clients_have_the_same_methods(self):
        def public(cls):
            return [name for name in dir(cls) if not name.startswith("_")]

        self.assertEqual(public(Client), public(AsyncClient))
