"""Tests which of a worker's files are uploaded, and what the deploy says about its code."""

import subprocess

from scripts import END, HANDLER, START, ScriptTest, write


class Packaging(ScriptTest):
    def test_cleanup_around_run_gets_a_warning(self):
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
        for layer in ("interpreter", "packages", "sizes"):
            del self.description[layer]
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

    def test_a_handler_may_compute_the_name_of_a_module(self):
        files = dict.fromkeys(["plugins/a.py", "plugins/deep/b.py", "tool_c.py", "other.py"], "")
        private = dict.fromkeys(["plugins/key.py", "plugins/notes.txt", ".hidden/d.py"], "")
        files |= private | {".gitignore": "key.py"}
        plugins = {"plugins/a.py", "plugins/deep/b.py"}

        for call, expected in {
            "import_module('other')": {"other.py"},
            "import_module(f'plugins.{name}')": plugins,
            "import_module('.' + name, package='plugins')": plugins,
            "import_module('tool_%s' % name)": {"tool_c.py"},
            "import_module(name)": {*plugins, "tool_c.py", "other.py"},
        }.items():
            with self.subTest(call):
                code = f"import importlib\ndef later(name):\n    return importlib.{call}\n"
                stderr = self.package(code + START + END, files)
                self.assertEqual(self.shipped, {"worker.py", *expected})
                self.assertEqual("may import any module" in stderr, call == "import_module(name)")

    def test_modules_that_top_level_code_finds_are_shipped(self):
        code = """
import importlib, pkgutil, sys
sys.path.append("lib")
import vendored
for found in pkgutil.iter_modules(["tools"]):
    if found.name != "unused":
        importlib.import_module(".".join(["tools", found.name]))
"""
        shipped = {"lib/vendored.py": "import nested", "lib/nested.py": "", "tools/one.py": ""}
        self.package(code + START + END, shipped | {"tools/unused.py": "", "lib/unused.py": ""})
        self.assertEqual(self.shipped, {"worker.py", *shipped})

    def test_the_source_may_have_the_syntax_of_the_sandbox(self):
        helper = "type Name = str\ndef later():\n    import lazy\nTEXT = t'{1}!'.strings\n"
        files = {"helper.py": helper, "lazy.py": ""}
        self.assertEqual(self.value_of("helper.TEXT", files, "import helper"), "('', '!')")
        self.assertEqual(self.shipped, {"worker.py", *files})

    def test_time_zones_need_no_package(self):
        # 23:30 UTC on 4 January 2027.
        expression = "datetime.fromtimestamp(1799105400), ZoneInfo('Asia/Tokyo').key"
        code = "from datetime import datetime\nfrom zoneinfo import ZoneInfo"
        for zone, local in {
            "": "2027-01-04 23:30:00",
            "Europe/Berlin": "2027-01-05 00:30:00",
            "EST5EDT,M3.2.0,M11.1.0": "2027-01-04 18:30:00",
        }.items():
            self.variables = {"TZ": zone}
            self.assertEqual(self.value_of(expression, code=code), f"{local} Asia/Tokyo")

        self.variables = {"TZ": "Mars/Olympus"}
        self.assertIn("the sandbox has no time zone 'Mars/Olympus'", self.refusal(START + END))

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
        self.assertRegex(stderr, r"^error: helper.py:2: SyntaxError")
        manifests = {"requirements.txt", "pyproject.toml"}
        self.assertEqual(self.watched, {"worker.py", "helper.py", *manifests})

    def test_an_exception_shows_only_the_users_frames(self):
        stderr = self.refusal(START + "1 / 0\n" + END)
        self.assertRegex(stderr, r'(?s)worker.py", line 3.*ZeroDivisionError')
        self.assertEqual(stderr.count("File "), 1)

    def test_a_failing_import_names_the_package_and_the_way_out(self):
        for module, message in {
            "ctypes": "the sandbox's Python has no module `ctypes`.*outside the sandbox",
            # This one is installed beside the tests, but the deployment would lack it.
            "aiohttp": "there is no module `aiohttp`.*requirements.txt",
        }.items():
            for code in (f"\nimport {module}\n", f"def later():\n    import {module}\n"):
                with self.subTest(code):
                    self.assertRegex(
                        self.refusal(code + START + END), f"^error: worker.py:2: {message}"
                    )

    def test_an_optional_module_is_no_problem(self):
        optional = "try:\n    import ctypes\nexcept ImportError:\n    pass\n"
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
import os, quorate, subprocess, threading
worker = quorate.Worker("named", drain_timeout=5, version=None)
threading.Thread(target=threading.Event().wait, name="beat").start()
worker.task("a")(print)
os.path.exists("prompt.txt")
with open(__file__):
    worker.run()
"""
        warnings = self.package(worker, {"prompt.txt": ""}).splitlines()
        topics = ["worker.py:8", "(name=", "(drain_timeout=", "beat", "subprocess", "prompt.txt"]
        self.assertEqual(len(warnings), len(topics), warnings)
        for topic, warning in zip(topics, warnings, strict=True):
            self.assertIn(topic, warning)
