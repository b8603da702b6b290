"""Packages workers whose projects take their packages from an index in a local folder."""

import hashlib
import io
import json
import shutil
import subprocess
import sys
import tarfile
import tomllib
import zipfile
from pathlib import Path

from scripts import END, START, ScriptTest, files_in, script_and_request, write

ROOT = Path(__file__).resolve().parents[2]
LINUX = "cp314-cp314-manylinux_2_17_x86_64"
NATIVE = ".cpython-314-x86_64-linux-gnu.so"
ALL_VERSIONS = "sorted(f'{it.name} {it.version}' for it in distributions() if it.name != 'quorate')"
SETUPTOOLS = "[build-system]\nrequires = ['setuptools']\nbuild-backend = 'setuptools.build_meta'\n"


def pyproject(name, *dependencies):
    head = f"[project]\nname = '{name}'\nversion = '1'\nrequires-python = '>=3.11'\n"
    return f"{head}dependencies = {json.dumps(dependencies)}\n"


class Dependencies(ScriptTest):
    def setUp(self):
        super().setUp()
        self.index = self.scratch()
        self.env["PIP_FIND_LINKS"] = str(self.index)
        for version in ("1", "2", "3"):
            self.publish("qt-owl", version)

    def publish(self, name, version, files=None, requires=(), tag="py3-none-any"):
        module = name.replace("-", "_")
        metadata = [f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"]
        metadata += [f"Requires-Dist: {one}\n" for one in requires]

        folder = f"{module}-{version}.dist-info"
        files = dict(files or {f"{module}.py": ""})
        files[f"{folder}/METADATA"] = "".join(metadata)
        files[f"{folder}/WHEEL"] = f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: {tag}\n"
        files[f"{folder}/RECORD"] = "".join(f"{one},,\n" for one in [*files, f"{folder}/RECORD"])

        wheel = self.index / f"{module}-{version}-{tag}.whl"
        with zipfile.ZipFile(wheel, "w") as archive:
            for path, text in files.items():
                archive.writestr(path, text)
        return hashlib.sha256(wheel.read_bytes()).hexdigest()

    def publish_native(self, name, version):
        module = name.replace("-", "_")
        files = {f"{module}/__init__.py": "from . import _core", f"{module}/_core{NATIVE}": ""}
        self.publish(name, version, files, tag=LINUX)

    def versions(self, files):
        """Also checks that the project's files stay as they are."""
        write(self.folder, files | {"worker.py": ""})
        before = files_in(self.folder)
        versions = self.value_of(ALL_VERSIONS)
        self.assertEqual(files_in(self.folder) | {"worker.py": b""}, before)
        return versions

    def uv(self, *arguments):
        # Any resolution downloads it.
        self.package(START + END, {"requirements.txt": "qt-owl"})
        (self.folder / "requirements.txt").unlink()
        program = max(Path(script_and_request()[1]["cache"]).glob("tools/uv-*/bin/uv"))
        line = [
            program,
            *arguments,
            "--quiet",
            "--python",
            sys.executable,
            "--find-links",
            self.index,
        ]
        subprocess.run(line, cwd=self.folder, check=True)

    def test_requirements_include_and_constrain(self):
        self.publish("qt-fox", "1")
        files = {
            "requirements.txt": "-r lists/base.txt  # shared\n-c constraints.txt\n",
            "lists/base.txt": "qt-owl\n-r more.txt\n",
            "lists/more.txt": "",
            "constraints.txt": "qt-owl<3\nqt-fox==1\n",
        }
        self.assertEqual(self.versions(files), "['qt-owl 2']")
        self.assertLessEqual({"base.txt", "more.txt", "constraints.txt"}, self.watched)

        changed = {"lists/more.txt": "qt-fox", "constraints.txt": "qt-owl<2"}
        self.assertEqual(self.versions(changed), "['qt-fox 1', 'qt-owl 1']")

    def test_markers_are_those_of_the_sandbox(self):
        for name in ("qt-bat", "qt-fox"):
            self.publish(name, "1")
        requirements = """
            qt-owl==2; python_version >= "3.12"
            qt-owl==1; python_version < "3.12"
            qt-fox; sys_platform != "emscripten" and platform_machine == "wasm32"
            qt-bat; sys_platform == "linux"
        """
        found = self.versions({"requirements.txt": requirements})
        self.assertEqual(found, "['qt-fox 1', 'qt-owl 2']")

    def test_hashes_are_checked(self):
        digest = self.publish("qt-fox", "1")
        files = {"requirements.txt": f"qt-fox==1 \\\n    --hash=sha256:{digest}\n"}
        self.assertEqual(self.versions(files), "['qt-fox 1']")

        stderr = self.refusal(
            START + END, {"requirements.txt": f"qt-fox==1 --hash=sha256:{'0' * 64}"}
        )
        self.assertIn("no file of qt-fox 1 has a hash", stderr)

    def test_pip_settings_choose_the_index(self):
        simple = self.scratch()
        link = f'<a href="{(self.index / "qt_owl-2-py3-none-any.whl").as_uri()}">qt_owl-2-py3-none-any.whl</a>'
        settings = f"[global]\nindex-url = {simple.as_uri()}\n"
        write(simple, {"qt-owl/index.html": link, "pip.conf": settings})

        # The tools come from the usual index.
        self.versions({"requirements.txt": "qt-owl"})
        del self.env["PIP_FIND_LINKS"]
        self.env.pop("PIP_INDEX_URL", None)
        self.env["PIP_CONFIG_FILE"] = str(simple / "pip.conf")
        self.assertEqual(self.versions({}), "['qt-owl 2']")

    def test_a_project_without_a_lock_gets_the_newest_versions(self):
        settings = pyproject("shop", "qt-owl<3") + "[dependency-groups]\ndev = ['qt-absent']\n"
        self.assertEqual(self.versions({"pyproject.toml": settings}), "['qt-owl 2']")

    def test_the_lock_decides(self):
        self.publish("qt-fox", "1")
        settings = pyproject("shop", "qt-owl", "qt-fox; python_version < '3.12'")
        settings += "[project.optional-dependencies]\nforest = ['qt-fox']\n"
        write(self.folder, {"pyproject.toml": settings})
        self.uv("lock")
        self.publish("qt-owl", "4")
        self.assertEqual(self.versions({}), "['qt-owl 3']")

        for changed in (["qt-owl>3"], [], ["qt-owl", "qt-fox"]):
            stderr = self.refusal(START + END, {"pyproject.toml": pyproject("shop", *changed)})
            self.assertRegex(stderr, "uv.lock does not match .*run `uv lock`")

    def test_the_lock_of_poetry_decides(self):
        lock = "[[package]]\nname = 'qt-owl'\nversion = '1'\n"
        files = {"pyproject.toml": pyproject("shop", "qt-owl"), "poetry.lock": lock}
        self.assertEqual(self.versions(files), "['qt-owl 1']")

    def test_a_workspace_brings_the_members_that_the_worker_needs(self):
        source = "[tool.uv.sources]\nqt-shared = { workspace = true }\n"
        files = {
            "pyproject.toml": "[tool.uv.workspace]\nmembers = ['members/*']\n",
            "members/shop/pyproject.toml": pyproject("shop", "qt-shared") + source + SETUPTOOLS,
            "members/shop/src/shop/__init__.py": "from qt_shared import NAME",
            "members/shared/pyproject.toml": pyproject("qt-shared", "qt-owl<3") + SETUPTOOLS,
            "members/shared/qt_shared.py": "NAME = 'first'",
            "members/other/pyproject.toml": pyproject("other"),
        }
        write(self.folder, files)
        self.uv("lock")

        root = self.folder
        self.folder = root / "members/shop/jobs"
        self.assertEqual(self.versions({}), "['qt-owl 2', 'qt-shared 1']")
        write(root, {"members/shared/qt_shared.py": "NAME = 'second'"})
        self.assertEqual(self.value_of("shop.NAME", code="import shop"), "second")
        self.assertEqual(self.shipped, {"worker.py", "shop/__init__.py"})
        self.assertEqual(set(files_in(root / "members/shared")), {"pyproject.toml", "qt_shared.py"})

        write(
            root, {"members/shared/pyproject.toml": pyproject("qt-shared", "qt-owl") + SETUPTOOLS}
        )
        self.assertIn("does not match", self.refusal(START + END))

    def test_local_and_source_packages_are_built(self):
        with tarfile.open(self.index / "qt_fox-1.tar.gz", "w:gz") as archive:
            for name, text in {"pyproject.toml": pyproject("qt-fox"), "qt_fox.py": ""}.items():
                member = tarfile.TarInfo(f"qt_fox-1/{name}")
                member.size = len(text)
                archive.addfile(member, io.BytesIO(text.encode()))

        setup = "import setuptools\nsetuptools.setup(name='qt-bat', version='5', install_requires=['qt-fox'])"
        files = {"requirements.txt": "-e ./bat", "bat/setup.py": setup, "bat/qt_bat.py": ""}
        self.assertEqual(self.versions(files), "['qt-bat 5', 'qt-fox 1']")

    def test_a_local_package_leaves_its_private_files_out(self):
        data = "[tool.setuptools.package-data]\nqt_bat = ['.env', 'dist/*']\n"
        files = {
            ".gitignore": "keys.py\n",
            "requirements.txt": "./bat",
            "bat/pyproject.toml": pyproject("qt-bat") + SETUPTOOLS + data,
            "bat/src/qt_bat/__init__.py": "",
            "bat/src/qt_bat/.env": "KEY=sesame",
            "bat/src/qt_bat/keys.py": "KEY = 'sesame'",
            "bat/src/qt_bat/dist/page.html": "first",
        }
        stderr = self.package(START + END, files)
        self.assertIn("left out of `qt-bat`, because git ignores them: qt_bat/keys.py;", stderr)
        uploaded = files_in(Path(self.description["packages"]))
        self.assertEqual([name for name, content in uploaded.items() if b"sesame" in content], [])

        code = "import pathlib, qt_bat.keys\nfolder = pathlib.Path(qt_bat.__file__).parent"
        files = {
            ".quorateinclude": "bat/src/qt_bat/keys.py",
            "bat/src/qt_bat/dist/page.html": "second",
        }
        found = self.value_of(
            "qt_bat.keys.KEY, (folder / 'dist/page.html').read_text()", files, code
        )
        self.assertEqual(found, "sesame second")

    def test_a_direct_native_package_is_refused_and_not_downgraded(self):
        self.publish_native("qt-owl", "4")
        stderr = self.refusal(START + END, {"requirements.txt": "qt-owl"})
        self.assertRegex(stderr, "`qt-owl 4` needs the native module `qt_owl._core`.*\n.*sandbox")
        self.assertNotIn("building", stderr)

    def test_an_indirect_native_package_is_left_out_and_named(self):
        self.publish_native("qt-owl", "4")
        self.publish("qt-fox", "1", requires=["qt-owl"])
        reason = "the sandbox lacks the package `qt-owl 4`, which needs the native module"

        # The second is what `pip freeze` writes.
        for requirements in ("qt-fox", "qt-fox==1\nqt-owl==4"):
            with self.subTest(requirements):
                files = {"requirements.txt": requirements}
                self.assertRegex(self.package(START + END, files), "left out, .*: qt-owl 4;")
                self.assertIn(
                    f"worker.py:1: {reason}", self.refusal(f"import qt_owl\n{START}{END}")
                )

        code = "import importlib.util\ntry:\n    import qt_owl\nexcept ImportError as e:\n    error = e"
        found = self.value_of("importlib.util.find_spec('qt_owl'), error", code=code)
        self.assertRegex(found, f"^None {reason}")

    def test_a_native_package_may_fall_back(self):
        code = "try:\n    from ._fast import KIND\nexcept ImportError:\n    KIND = 'pure'\n"
        self.publish("qt-fox", "1", {"fox/__init__.py": code, f"fox/_fast{NATIVE}": ""}, tag=LINUX)
        found = self.value_of("fox.KIND", {"requirements.txt": "qt-fox"}, "import fox")
        self.assertEqual(found, "pure")

    def test_a_package_that_needs_a_missing_standard_module_is_named(self):
        self.publish("qt-fox", "1", {"fox.py": "import ctypes"})
        stderr = self.refusal(f"import fox\n{START}{END}", {"requirements.txt": "qt-fox"})
        self.assertRegex(stderr, "has no module `ctypes`.*the package `fox` needs it")

    def test_packages_keep_their_data_and_namespaces(self):
        self.publish("qt-fox", "1", {"zoo/fox/__init__.py": "", "zoo/fox/name.txt": "Fox"})
        self.publish("qt-bat", "1", {"zoo/bat.py": "NAME = 'Bat'"})
        code = "import importlib.resources, zoo.bat"
        expression = "importlib.resources.read_text('zoo.fox', 'name.txt'), zoo.bat.NAME"
        found = self.value_of(expression, {"requirements.txt": "qt-fox\nqt-bat"}, code)
        self.assertEqual(found, "Fox Bat")

    def test_the_library_comes_from_the_binary_with_its_extras(self):
        self.publish("quorate", "99", {"quorate/__init__.py": "raise SystemExit"})
        self.publish("opentelemetry-api", "99")
        self.publish("qt-fox", "1", requires=["quorate[opentelemetry]"])

        checkout = f"{ROOT}/host/clients/python[opentelemetry]"
        for requirements in (
            "Quorate[opentelemetry]",
            "quorate[opentelemetry]==99",
            checkout,
            "qt-fox",
        ):
            with self.subTest(requirements):
                self.assertIn(
                    "opentelemetry-api 99", self.versions({"requirements.txt": requirements})
                )
                self.assertFalse(
                    Path(self.description["packages"], "site-packages/quorate").exists()
                )

    def test_the_scripts_know_the_extras_of_the_library(self):
        sys.path.insert(0, str(ROOT / "plugins/runtime/source/python"))
        from quorate_packaging.packages import library

        project = tomllib.loads((ROOT / "host/clients/python/pyproject.toml").read_text())[
            "project"
        ]
        self.assertEqual(library.EXTRAS, project["optional-dependencies"])

    def test_an_edit_needs_no_index_and_a_pure_package_no_interpreter(self):
        self.package(START + END)
        plain = self.description
        self.package(START + END, {"requirements.txt": "qt-owl"})
        first = self.description
        self.assertEqual(first["interpreter"], plain["interpreter"])
        self.assertNotEqual(first["packages"], plain["packages"])

        shutil.rmtree(self.index)
        self.index.mkdir()
        self.assertEqual(self.package("import qt_owl\n" + START + END), "")
        self.assertEqual(self.description, first)

    def test_the_packages_do_not_depend_on_the_machine(self):
        source = "def f(x):\n    return x in {'a', 'b', 'c'}, t'{x}'\n"
        folders = []
        for _ in range(2):
            # With another index, nothing comes from the cache.
            self.setUp()
            self.publish("qt-fox", "1", {"fox.py": source})
            self.package(START + END, {"requirements.txt": "qt-fox"})
            folders.append(Path(self.description["packages"]))

        self.assertNotEqual(*folders)
        self.assertEqual(*map(files_in, folders))
        self.assertIn("site-packages/__pycache__/fox.cpython-314.pyc", files_in(folders[0]))
