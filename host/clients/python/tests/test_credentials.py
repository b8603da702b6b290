"""The sources of a token. The conformance suite replaces the credentials of running workers."""

import json
import os
import tempfile
import time
import unittest
from pathlib import Path
from unittest import mock

from quorate import QuorateError
from quorate._config import resolve


def is_retried(token):
    error = QuorateError("refused", "unauthorized")
    token.on_refused(token.value, error)
    return error.transient


class Sources(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.file = self.folder / "token"
        self.file.write_text("from-file")
        variables = {"QUORATE_CONTEXT": str(self.folder / "context.json")}
        self.enterContext(mock.patch.dict(os.environ, variables, clear=True))

    def token(self, token=None, file=None):
        return resolve("http://127.0.0.1:1", token, file, None, None).token

    def test_arguments_precede_variables_and_tokens_precede_files(self):
        os.environ.update(QUORATE_TOKEN="variable", QUORATE_TOKEN_FILE="missing")
        self.assertEqual(self.token().value, "variable")
        self.assertEqual(self.token(file=self.file).value, "from-file")
        self.assertEqual(self.token("argument", self.file).value, "argument")

    def test_file_may_start_with_a_byte_order_mark(self):
        self.file.write_text("marked\r\n", "utf-8-sig")
        self.assertEqual(self.token(file=self.file).value, "marked")

    def test_file_in_utf16_is_refused_with_the_cause(self):
        token = self.token(file=self.file)
        for encoding in ("utf-16-le", "utf-16-be"):
            self.file.write_text("token", encoding)
            self.assertRaisesRegex(QuorateError, "control character", self.token, file=self.file)

            self.file.write_text("\ufefftoken", encoding)
            self.assertRaisesRegex(QuorateError, "not UTF-8", self.token, file=self.file)

        # A running client keeps its token, and names the cause once a node refuses that.
        error = QuorateError("refused", "unauthorized")
        token.on_refused(token.value, error)
        self.assertEqual(token.value, "from-file")
        self.assertIn(f"{self.file}: the file is not UTF-8", str(error))

    def test_wait_for_a_new_file_ends(self):
        token = self.token(file=self.file)
        token.on_accepted()
        self.file.write_text("")
        with self.assertLogs("quorate"):
            self.assertTrue(is_retried(token))

        with mock.patch("quorate._credentials.time") as clock:
            clock.monotonic.return_value = time.monotonic() + 121
            self.assertFalse(is_retried(token))
            self.file.write_text("late")
            self.assertTrue(is_retried(token))

    def test_token_of_another_clusters_context_is_not_taken(self):
        def save(port, token):
            context = {"urls": [f"http://127.0.0.1:{port}"], "token": token}
            (self.folder / "context.d/prod.json").write_text(json.dumps(context))

        (self.folder / "context.d").mkdir()
        (self.folder / "context.json").write_text('{"name": "prod"}')
        save(1, "old")
        token = self.token()

        save(2, "foreign")
        self.assertEqual((is_retried(token), token.value), (False, "old"))
        save(1, "new")
        self.assertEqual((is_retried(token), token.value), (True, "new"))
