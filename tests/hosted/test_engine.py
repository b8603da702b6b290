"""What Node.js gives an external worker, and the interpreter must give workers/engine.ts."""

import base64
import hashlib
import hmac
import random
import unittest
from contextlib import ExitStack

from hosting import TIMEOUT, WORKERS, Namespace
from quorate import QuorateError

SOURCE = (WORKERS / "engine.ts").read_text()


def place_of(comment):
    line = SOURCE[: SOURCE.index(f"// {comment}")].count("\n") + 1
    return f"worker.ts:{line})"


class Engine(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.space = Namespace(cls.enterClassContext(ExitStack()))
        cls.space.deploy(SOURCE)
        cls.client = cls.space.client

    def test_an_error_fails_only_its_attempt_and_names_its_line(self):
        biscuit = ("OutOfBiscuits: the tin is empty", "at fetchBiscuit (", place_of("the biscuit"))
        timer = ("SyntaxError: ", "at <anonymous> (", place_of("the timer"))
        before = self.space.result("count").json()

        for capability, (summary, function, place) in [
            ("throw", biscuit),
            ("reject", biscuit),
            ("timer", timer),
        ]:
            first, innermost, *_ = self.space.failure(capability).splitlines()
            self.assertTrue(first.startswith(summary), first)
            self.assertIn(function, innermost)
            self.assertTrue(innermost.endswith(place), innermost)

        self.assertEqual(self.space.result("count").json(), before + 1, "the instance has ended")

    def test_a_permanent_error_keeps_its_message(self):
        self.assertEqual(self.space.failure("refuse"), "PermanentError: first line\nsecond line")
        with self.assertRaisesRegex(QuorateError, "first line"):
            self.client.call("refuse", "", timeout=TIMEOUT)

    def test_a_rejection_that_gets_a_handler_is_no_failure(self):
        self.assertEqual(self.space.result("handled-in-time").text, "the tin is empty")

    def test_a_streamed_reply_has_each_part_once(self):
        reply = "".join(self.client.stream("stream", "300", timeout=TIMEOUT).text())
        self.assertEqual(reply, "".join(f"{part}," for part in range(300)))

    def test_large_values(self):
        data = random.Random(1).randbytes(8 << 20)
        self.assertEqual(self.space.result("echo", data).data, data)

        part = data[: 900 << 10]
        self.assertEqual(self.client.call("echo", part, timeout=TIMEOUT).data, part)

    def test_a_closed_generator_finishes_its_finally_blocks(self):
        closed = [1, "inner closed", "outer closed"]
        queued = [{"value": 1, "done": False}, {"value": 2, "done": False}, {"done": True}]
        self.assertEqual(self.space.result("generators").json(), closed + queued)

    def test_context_follows_each_branch(self):
        self.assertEqual(self.space.result("context").json(), ["slow", "fast", None])

    def test_hashes_and_unicode_properties(self):
        text = "Größe, Ωμέγα 42 🦉 " * 9
        data = text.encode()
        expected = {
            "sha256": hashlib.sha256(data).hexdigest(),
            "hmac": base64.b64encode(hmac.digest(data, data, "sha256")).decode(),
            "words": ["Größe", "Ωμέγα", "42"] * 9,
            "others": "GΩ" * 9,
        }
        self.assertEqual(self.space.result("text", text).json(), expected)

    def test_steps_are_retried_and_time_out(self):
        self.assertEqual(self.space.result("retry").json(), [3, True])

    def test_a_workflow_makes_more_requests_than_an_instance_has_handles(self):
        self.assertEqual(self.space.result("steps", "2000").json(), sum(range(2000)))

    def test_only_an_import_of_a_computed_name_fails(self):
        length, error = self.space.result("import", "zod").json()
        self.assertEqual(length, 36)
        self.assertIn("Cannot find module 'zod': the sandbox has only the modules", error)

    def test_objects_may_exceed_the_engines_own_limit(self):
        self.assertEqual(self.space.result("objects", "1500000").json(), 1_500_000)

    def test_a_client_needs_no_settings(self):
        self.assertEqual(self.space.result("client", "hoot").text, "hoot")
        self.assertEqual(self.client.get("note").text, "hoot")
