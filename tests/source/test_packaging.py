"""Runs package.py as the CLI does, in a copy of the interpreter's project."""

import json
import shutil
import subprocess
import sys
import tempfile
import unittest
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
START = "from quorate import Worker\nworker = Worker()\n"
HANDLER = "@worker.task\ndef shout(job):\n    return job.text.upper()\n"
END = HANDLER + "worker.run()\n"
# As pip would install them. `fast` has a fallback, and `hard` has none.
PACKAGES = {
    "fast/__init__.py": "try:\n    from . import _speedups\nexcept ImportError:\n    pass\n",
    f"fast/_speedups{EXTENSION_SUFFIXES[0]}": "",
    "hard/__init__.py": "import hard_core.engine\n",
    "hard_core/__init__.py": "",
    f"hard_core/engine{EXTENSION_SUFFIXES[0]}": "",
    "foreign.py": "import ctypes\n",
}


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


class Packaging(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.project = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        shutil.copytree(ROOT / "plugins/runtime/source/python", cls.project, dirs_exist_ok=True)
        shutil.copytree(ROOT / "host/clients/python/src/quorate", cls.project / "quorate")
        write(cls.project / "target/packages", PACKAGES)

    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()

    def package(self, worker, files=None, status=0):
        """Returns standard error."""
        write(self.folder, {"worker.py": worker, **(files or {})})
        out = Path(self.enterContext(tempfile.TemporaryDirectory()))
        line = [sys.executable, self.project / "package.py", "worker.py", out]
        ended = subprocess.run(line, cwd=self.folder, capture_output=True, text=True, check=False)
        self.assertEqual((ended.returncode, ended.stdout), (status, ""), ended.stderr)

        self.description = json.loads((out / "description.json").read_text())
        self.watched = {Path(one).name for one in self.description.pop("watch")}
        files = (one for one in (out / "app").rglob("*") if one.is_file())
        self.shipped = {str(one.relative_to(out / "app")) for one in files}
        return ended.stderr

    def refusal(self, worker, files=None):
        stderr = self.package(worker, files, status=1)
        self.assertEqual((self.description, self.shipped), ({}, set()))
        return stderr

    def test_only_the_cleanup_of_the_user_gets_a_warning(self):
        # A worker in the home folder has the tools' cache below it.
        self.project = Path(shutil.copytree(self.project, self.folder / ".cache/project"))
        self.assertEqual(self.package(START + END), "")

        cleanup = START + HANDLER + "with open(__file__):\n    worker.run()\n"
        self.assertRegex(self.package(cleanup), r"\Awarning: worker.py:7: .* cleans up .*\n\Z")

    def test_the_description_comes_from_the_worker(self):
        options = "concurrency=3, queues='fast', swarms=['all'], labels={'a': 'b'}, weight=2"
        session = "@worker.session(on_failure='pause')\ndef chat(job, message): ...\n"
        self.assertEqual(self.package(START.replace("()", f"({options})") + session + END), "")
        expected = {
            "entry": "worker.py",
            "uses_client": False,
            "capabilities": ["chat", "shout"],
            "pausing": ["chat"],
            "failing": [],
            "concurrency": 3,
            "queues": ["fast"],
            "swarms": ["all"],
            "labels": {"a": "b"},
            "weight": 2,
        }
        self.assertEqual(self.description, expected)

    def test_the_description_says_whether_any_file_uses_a_client(self):
        for code, expected in [
            ("from quorate import AsyncClient as Cluster", True),
            ("def later():\n    import quorate as q\n    return q.Client()", True),
            ("import quorate, http\nClient = getattr(http, 'Client', quorate.Worker)", False),
        ]:
            self.package("import helper\n" + START + END, {"helper.py": code})
            self.assertIs(self.description["uses_client"], expected, code)

    def test_only_imported_files_are_shipped(self):
        shipped = {
            "direct.py": "def later():\n    import lazy\n",
            "lazy.py": "from space import part\n",
            "space/part.py": "",
            "dynamic.py": "",
            "tools/__init__.py": "from . import one\n",
            "tools/one.py": "",
            "tools/tests/test_one.py": "import pytest\n",
            "tools/prompts/system.txt": "Be brief.",
        }
        private = dict.fromkeys(
            [
                *(".env", ".git/config", "notes.txt", "unused.py", "space/unused.py"),
                *("tools/.env", "tools/prod.env", "tools/.git/config", "tools/__pycache__/one.pyc"),
                *("tools/env/pyvenv.cfg", "tools/env/lib/module.py"),
            ],
            "",
        )
        (self.folder / "tools").mkdir()
        (self.folder / "tools/linked.txt").symlink_to("../.env")

        imports = "import direct, importlib, tools\nimportlib.import_module('dynamic')\n"
        self.package(imports + START + END, shipped | private)
        self.assertEqual(self.shipped, {"worker.py", *shipped})

    def git(self, *arguments):
        subprocess.run(["git", *arguments], cwd=self.folder, capture_output=True, check=True)

    def test_ignored_files_are_left_out_and_named(self):
        files = {
            ".gitignore": "*.json\n!schema.json\nlocal.py\n",
            "tools/keys/.gitignore": "id_rsa\n",
            "tools/keys/id_rsa": "",
            "tools/service-account.json": "",
            "tools/local.py": "raise SystemExit('the sandbox will not run this')",
            "tools/schema.json": "",
            "tools/__init__.py": "try:\n    from . import local\nexcept ImportError:\n    pass\n",
        }
        write(self.folder, files)
        (self.folder / "tools/alias.txt").symlink_to("keys/id_rsa")
        shipped = {"worker.py", "tools/__init__.py", "tools/schema.json"}
        named = "tools/alias.txt, tools/keys/id_rsa, tools/local.py, tools/service-account.json;"

        for is_checkout in (False, True):
            with self.subTest(is_checkout=is_checkout):
                if is_checkout:
                    self.git("init")
                stderr = self.package("import tools\n" + START + END)
                self.assertEqual(self.shipped, shipped)
                self.assertIn(f"left out, because git ignores them: {named}", stderr)

        self.git("add", "--force", "tools/service-account.json")
        self.package("import tools\n" + START + END)
        self.assertEqual(self.shipped, {*shipped, "tools/service-account.json"})

    def test_a_needed_ignored_file_is_refused_until_it_is_listed(self):
        files = {".gitignore": "made*", "app/__init__.py": "", "app/made.txt": "", "made.py": ""}
        for code, file in {
            "import made": "made.py",
            "def later():\n    import made": "made.py",
            "__import__('made')": "made.py",
            "import app\nopen('app/made.txt').close()": "app/made.txt",
        }.items():
            with self.subTest(code):
                worker = f"{code}\n{START}{END}"
                stderr = self.refusal(worker, files | {".quorateinclude": "# None.\n\n"})
                self.assertRegex(stderr, f"{file}, which git ignores.*quorateinclude")
                self.assertIn(".quorateinclude", self.watched)

                self.assertEqual(self.package(worker, {".quorateinclude": "made.py\napp/\n"}), "")
                self.assertIn(file, self.shipped)

    def test_rules_above_the_worker_count_unless_they_ignore_its_folder(self):
        self.git("init")
        write(self.folder, {".gitignore": "build/\n*.pem\n"})
        files = {".gitignore": "*.key", "app/__init__.py": "", "app/a.key": "", "app/a.pem": ""}

        root = self.folder
        for name, extra in {"src": [], "build": ["app/a.pem"]}.items():
            self.folder = root / name
            self.package("import app\n" + START + END, files)
            self.assertEqual(self.shipped, {"worker.py", "app/__init__.py", *extra})

    def test_a_syntax_error_names_its_line_and_is_watched(self):
        stderr = self.refusal("import helper\n" + START + END, {"helper.py": "a = 1\ndef (:\n"})
        self.assertRegex(stderr, r"^helper.py:2: SyntaxError")
        self.assertEqual(self.watched, {"worker.py", "helper.py"})

    def test_an_exception_shows_only_the_users_frames(self):
        stderr = self.refusal(START + "1 / 0\n" + END)
        self.assertRegex(stderr, r'(?s)worker.py", line 3.*ZeroDivisionError')
        self.assertEqual(stderr.count("File "), 1)

    def test_a_failing_import_names_the_package_and_the_way_out(self):
        for module, message in {
            "hard": "the package `hard` needs the native module `hard_core.engine`.*pure Python",
            "pydantic": "the package `pydantic` needs native code.*dataclasses",
            "ctypes": "the sandbox's Python has no module `ctypes`.*outside the sandbox",
            "foreign": "the sandbox's Python has no module `ctypes`, which the package `foreign`",
            # This one is installed beside the tests, but the deployment would lack it.
            "aiohttp": "there is no module `aiohttp`.*requirements.txt",
        }.items():
            for code in (f"\nimport {module}\n", f"def later():\n    import {module}\n"):
                with self.subTest(code):
                    self.assertRegex(self.refusal(code + START + END), f"^worker.py:2: {message}")

    def test_optional_native_code_is_no_problem(self):
        optional = "import fast\ntry:\n    import hard\nexcept ImportError:\n    pass\n"
        self.assertEqual(self.package(optional + START + END), "")

    def test_a_worker_must_run_and_have_no_processes(self):
        self.assertIn("end it with `worker.run()`", self.refusal(START + HANDLER))
        self.assertIn("has no handler", self.refusal(START + "worker.run()\n"))
        isolated = START + END.replace("task", "task(process=True)")
        self.assertIn("`shout` has `process=True`", self.refusal(isolated))

    def test_top_level_code_cannot_use_the_cluster(self):
        stderr = self.refusal("import quorate\nquorate.Client().get('a')\n" + START + END)
        self.assertRegex(stderr, r'(?s)worker.py", line 2.*move this request into a handler')

    def test_serve_in_a_task_hands_the_worker_over(self):
        main = """
import asyncio
async def main():
    serving = asyncio.create_task(worker.serve())
    await asyncio.Event().wait()
if __name__ == "__main__":
    asyncio.run(main())
    raise AssertionError("this is for the shutdown")
"""
        self.package(START + HANDLER + main)
        self.assertEqual(self.description["capabilities"], ["shout"])

    def test_what_has_no_effect_gets_a_warning(self):
        worker = """
import quorate, subprocess, threading
worker = quorate.Worker("named", drain_timeout=5, version=None)
threading.Thread(target=threading.Event().wait, name="beat").start()
worker.task("a")(print)
with open("prompt.txt"):
    worker.run()
"""
        warnings = self.package(worker, {"prompt.txt": ""}).splitlines()
        topics = ["worker.py:7", "(name=", "(drain_timeout=", "beat", "subprocess", "prompt.txt"]
        self.assertEqual(len(warnings), len(topics), warnings)
        for topic, warning in zip(topics, warnings, strict=True):
            self.assertIn(topic, warning)
