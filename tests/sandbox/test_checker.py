"""The checker must find deliberately wrong stand-ins.

The real runtime plays the sandbox here, with a fault written into the top of its entry file.
"""

import tempfile
import unittest
from dataclasses import replace
from pathlib import Path

import table
from cases import Refusal, find_cases
from deployments import split
from mocks import serve_mocks
from runtimes import RUNTIMES
from verdicts import Failure, Kind, compare

ZONES_ARE_UTC = """
import zoneinfo
real_zone = zoneinfo.ZoneInfo
zoneinfo.ZoneInfo = lambda name: real_zone("UTC")
"""
PBKDF2_RAISES = """
import hashlib
def refuse(*arguments):
    raise NotImplementedError({message!r})
hashlib.pbkdf2_hmac = refuse
"""
FILL_IS_IGNORED = """
const { alloc } = Buffer;
Buffer.alloc = (size) => alloc(size);
"""
NORMALIZE_DOES_NOTHING = "String.prototype.normalize = function () { return String(this); };"
INVALID_TEXT_THROWS = """
Response.prototype.text = async function () {
  return new TextDecoder("utf-8", { fatal: true }).decode(await this.arrayBuffer());
};
"""


def named(language, name):
    return next(it for it in find_cases(language) if it.name == name)


class StandIns(unittest.TestCase):
    def verdict(self, language, name, fault, may_refuse=False):
        runtime = RUNTIMES[language]
        runtime.install([it.program.package for it in find_cases(language) if it.program.package])
        folder = Path(self.enterContext(tempfile.TemporaryDirectory(dir=runtime.home))) / "project"
        settings = {"seed": 1, "url": f"http://{self.enterContext(serve_mocks(0))}"}
        refusal = Refusal("OpenSSL", "") if may_refuse else None
        case = replace(named(language, name), allowed_refusal=refusal)
        runtime.write_worker(folder, [case.program])
        real = runtime.run(folder, case, settings)

        entry = Path(runtime.command(folder)[-1])
        entry.write_text(fault + entry.read_text())
        return compare(case, real, runtime.run(folder, case, settings))

    def test_the_real_runtime_passes(self):
        self.assertEqual(self.verdict("python", "dates.named_zones", "").kind, Kind.SAME)
        self.assertEqual(self.verdict("typescript", "web.responses", "").kind, Kind.SAME)

    def test_a_zone_that_becomes_utc_is_found_even_in_a_case_that_may_be_refused(self):
        verdict = self.verdict("python", "dates.named_zones", ZONES_ARE_UTC, may_refuse=True)
        self.assertEqual(verdict.kind, Kind.DIFFERENT)
        self.assertIn("moment.utcoffset()", verdict.details[0])

    def test_an_ignored_argument_is_found(self):
        verdict = self.verdict("typescript", "buffer.creation", FILL_IS_IGNORED)
        self.assertEqual(verdict.kind, Kind.DIFFERENT)
        self.assertIn("real:    [Buffer(97,97,97)", verdict.details[0])
        self.assertIn("sandbox: [Buffer(0,0,0)", verdict.details[0])

    def test_generated_arguments_find_a_fault(self):
        verdict = self.verdict("typescript", "text.normalization", NORMALIZE_DOES_NOTHING)
        self.assertEqual(verdict.kind, Kind.DIFFERENT)

    def test_an_exception_that_node_does_not_throw_is_found(self):
        verdict = self.verdict("typescript", "web.responses", INVALID_TEXT_THROWS)
        self.assertEqual(verdict.kind, Kind.DIFFERENT)
        self.assertIn("sandbox: threw TypeError", verdict.details[0])

    def test_a_refusal_must_be_listed_and_name_the_sandbox_and_the_cause(self):
        for message, is_listed, expected in [
            ("the sandbox has no OpenSSL", True, Kind.REFUSED),
            ("the sandbox has no OpenSSL", False, Kind.DIFFERENT),
            ("the sandbox has a fault", True, Kind.DIFFERENT),
            ("no OpenSSL", True, Kind.DIFFERENT),
            ("OpenSSL failed in /sandbox/files of quorate_sandbox", True, Kind.DIFFERENT),
        ]:
            with self.subTest(message=message, is_listed=is_listed):
                fault = PBKDF2_RAISES.format(message=message)
                verdict = self.verdict("python", "digests.pbkdf2", fault, is_listed)
                self.assertEqual(verdict.kind, expected)


class Verdicts(unittest.TestCase):
    def setUp(self):
        self.case = named("python", "packages.lxml")
        self.real = [{"label": "first", "value": "1"}, {"label": "second", "value": "2"}]

    def kind(self, hosted):
        return compare(self.case, self.real, hosted).kind

    def test_a_refused_deploy_must_name_the_package(self):
        self.assertEqual(
            self.kind(Failure("deploy", "lxml cannot run in the sandbox")), Kind.REFUSED
        )
        self.assertEqual(self.kind(Failure("deploy", "the sandbox has a fault")), Kind.DIFFERENT)

    def test_a_trap_is_no_refusal(self):
        self.assertEqual(self.kind(Failure("task", "lxml trapped in the sandbox")), Kind.DIFFERENT)

    def test_missing_and_extra_observations_are_differences(self):
        for hosted in ([], self.real[:1], self.real * 2):
            self.assertEqual(self.kind(hosted), Kind.DIFFERENT)

    def test_a_program_that_fails_in_both_runtimes_is_broken(self):
        self.real[1]["unexpected"] = "NameError"
        self.assertEqual(self.kind(self.real), Kind.BROKEN)

    def test_the_table_follows_the_verdicts(self):
        page = table.PAGE.read_text()
        for hosted, result in [(self.real, "| Works |"), ([], "| Fails |")]:
            verdicts = {self.case: compare(self.case, self.real, hosted)}
            page = table.with_table(page, "python", verdicts)
            rows = [it for it in page.splitlines() if it.startswith("| `lxml`")]
            self.assertEqual([it.endswith(result) for it in rows], [True])


class FailedDeploys(unittest.TestCase):
    def test_the_programs_that_an_error_names_are_deployed_alone(self):
        names = ["ai", "@slack/web-api", "zod", "openai"]
        ai, slack, zod, openai = (named("typescript", f"packages.{it}").program for it in names)
        programs = [ai, slack, zod, openai]

        error = "error: node_modules/@slack/web-api/index.js failed"
        self.assertEqual(split(programs, error), [[ai, zod, openai], [slack]])
        self.assertEqual(split(programs, "error: it failed"), [[ai, slack], [zod, openai]])
