"""What Node.js answers for workers/answers.ts. `tests/sandbox/check` compares much more."""

import base64
import hashlib
import hmac
import json
import unittest
from contextlib import ExitStack

from with_cluster import until

from hosting import TIMEOUT, WORKERS, Namespace, site


class Answers(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.space = Namespace(cls.enterClassContext(ExitStack()))
        cls.space.write("node_modules/settings/package.json", "{}")
        cls.space.write("node_modules/settings/index.js", "exports.keyAtImport = process.env.KEY;")
        cls.space.quorate("secret", "set", "KEY", "the real key")

        host = site().model.host
        flags = ["--secret", "KEY", "--http", host, "--env", f"MOCK_URL=http://{host}"]
        source = (WORKERS / "answers.ts").read_text()
        cls.space.deploy(source, *flags, "--env", "TZ=America/New_York")

    def answer(self, capability, input=""):
        return self.space.result(capability, input)

    def test_a_package_reads_the_real_secret_as_it_loads(self):
        self.assertEqual(self.answer("key").text, "the real key")

    def test_buffers(self):
        self.assertEqual(self.answer("buffer").json(), ["aaa", 258])

    def test_strings_in_the_source_are_not_rewritten(self):
        expected = ["import.meta.url", "require.main === module", "file:///app/worker.ts"]
        self.assertEqual(self.answer("source").json(), expected)

    def test_normalization(self):
        self.assertEqual(self.answer("normalize").json(), ["\u00e9", "fie\u0301"])

    def test_dates_follow_their_locale_and_zone(self):
        self.assertEqual(self.answer("date", "en-GB").text, "05/01/2027")
        self.assertEqual(self.answer("date", "de-DE").text, "5.1.2027")
        self.assertEqual(self.answer("named-locale").text, "tammikuu")

    def test_a_list_that_nothing_uses_declares_locales(self):
        self.assertEqual(self.answer("date", "de-CH").text, "5.1.2027")

    def test_a_region_may_have_other_digits_than_its_language(self):
        self.assertEqual(self.answer("amount", "ar-EG").text, "١٬٢٣٤٫٥")
        self.assertEqual(self.answer("date", "ar-EG").text, "٥\u200f/١\u200f/٢٠٢٧")

    def test_a_locale_without_data_is_refused(self):
        id = self.space.client.submit("date", "hu-HU", attempts=1)
        error = self.space.client.wait(id, timeout=TIMEOUT).error
        self.assertIn("the sandbox lacks the locale hu-HU", error)

    def test_local_time_follows_the_variable(self):
        shown = "Mon Jan 04 2027 18:30:00 GMT-0500 (Eastern Standard Time)"
        self.assertEqual(self.answer("local").json(), [shown, 18, "2027-07-01T04:00:00.000Z"])

    def test_numbers_and_sorting_follow_their_locale(self):
        self.assertEqual(self.answer("numbers").json(), ["1.234.567,891", "26%"])
        self.assertEqual(self.answer("sorting").json(), ["aäBz", "aBzä"])

    def test_lists_follow_their_locale(self):
        self.assertEqual(self.answer("list", "hi").text, "España, Francia, और Italia")
        self.assertEqual(self.answer("list", "es").text, "España, Francia e Italia")

    def test_the_unit_percent_is_refused_where_it_may_differ(self):
        self.assertEqual(self.answer("percent-unit", "en-US").text, "11%")

        id = self.space.client.submit("percent-unit", "es", attempts=1)
        error = self.space.client.wait(id, timeout=TIMEOUT).error
        self.assertIn("the sandbox lacks the unit percent for the locale es", error)

    def test_fetch_names_itself_and_reads_any_bytes_as_text(self):
        self.assertEqual(self.answer("fetch").json(), [200, "caf\ufffd"])

    def test_http_zlib_and_streams(self):
        # Unlike fetch, node:http sends no User-Agent.
        self.assertEqual(self.answer("node-modules").json(), [403, "unpacked"])

    def test_aes_gcm(self):
        # Test case 2 of the specification of GCM.
        sealed = "0388dace60b6a392f328c2b971b2fe78" + "ab6e47d42cec13bdf53a67b21257bddf"
        self.assertEqual(self.answer("aes-gcm").text, sealed)

    def test_pbkdf2(self):
        derived = hashlib.pbkdf2_hmac("sha256", b"password", b"salt", 3000, 40)
        self.assertEqual(self.answer("pbkdf2").text, derived.hex())

    def test_jsonwebtoken(self):
        def encode(data):
            return base64.urlsafe_b64encode(data).rstrip(b"=")

        signed = encode(b'{"alg":"HS256","typ":"JWT"}') + b"." + encode(b'{"sub":"owl"}')
        token = signed + b"." + encode(hmac.digest(b"secret", signed, "sha256"))
        self.assertEqual(self.answer("jsonwebtoken").data, token)

    def test_luxon(self):
        self.assertEqual(self.answer("luxon").text, "mardi 5 janvier 08:30")

    def test_slack(self):
        self.assertEqual(self.answer("slack").text, "grüß dich")

    def test_each_log_line_has_its_level_and_its_task(self):
        tasks = {word: self.space.client.submit("log", word) for word in ("owl", "lark")}

        def lines_of(task):
            logs = self.space.quorate("agent", "logs", "worker", "--task", task, "-o", "json")
            return [(line["level"], line["text"]) for line in json.loads(logs.stdout)["lines"]]

        for word, task in tasks.items():
            until("both lines", lambda task=task: len(lines_of(task)) >= 2)
            expected = [("debug", f"{word} at first"), ("error", f"{word} in a stream")]
            self.assertEqual(lines_of(task), expected)
