"""Checks the tarball and the Debian package that `.ci/package` has written.

usage: tests/package/check.py FOLDER
"""

import gzip
import re
import subprocess
import sys
import tempfile
import unittest
import zipfile
from pathlib import Path

SOURCE = Path(__file__).resolve().parents[2]
MONITORING = ["alerts.yml", "grafana-dashboard.json", "prometheus.yml"]


def run(*command: str | Path, cwd: Path | None = None) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    if done.returncode:
        raise AssertionError(f"{command} exited with {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def broken_links(folder: Path) -> list[str]:
    """Returns the relative links of the folder's pages that lead to no file in it."""
    broken = []
    for page in sorted(folder.rglob("*.md")):
        prose = re.sub(r"```.*?```|`[^`]*`", "", page.read_text(), flags=re.DOTALL)
        for link in re.findall(r"\]\(([^)#:]+)[)#]", prose):
            target = (page.parent / link).resolve()
            if not (target.exists() and target.is_relative_to(folder)):
                broken.append(f"{page.relative_to(folder)}: {link}")
    return broken


class Packages(unittest.TestCase):
    dist: Path
    deb: Path
    root: Path
    tarball: Path

    @classmethod
    def setUpClass(cls) -> None:
        stage = Path(cls.enterClassContext(tempfile.TemporaryDirectory())).resolve()
        [cls.deb] = cls.dist.glob("*.deb")
        [archive] = cls.dist.glob("quorate-*-*-*.tar.gz")
        cls.root, cls.tarball = stage / "deb", stage / archive.name.removesuffix(".tar.gz")
        run("dpkg-deb", "--raw-extract", cls.deb, cls.root)
        run("tar", "-xzf", archive, "-C", stage)

    def test_lintian_reports_no_error(self) -> None:
        print(run("lintian", "--allow-root", "--fail-on", "error", self.deb))

    def test_checksums_match(self) -> None:
        run("sha256sum", "--check", "SHA256SUMS", cwd=self.dist)
        run("md5sum", "--check", "DEBIAN/md5sums", cwd=self.root)

    def test_manual_has_every_page_and_no_broken_link(self) -> None:
        pages = {page.relative_to(SOURCE) for page in SOURCE.glob("docs/**/*.md")}
        for folder in [self.root / "usr/share/doc/quorate", self.tarball]:
            self.assertEqual({page for page in pages if not (folder / page).exists()}, set())
            self.assertEqual(broken_links(folder), [])

    def test_monitoring_files_are_those_of_the_source(self) -> None:
        for folder in [self.root / "usr/share/quorate", self.tarball]:
            for name in MONITORING:
                expected = (SOURCE / "host/deploy/monitoring" / name).read_bytes()
                self.assertEqual((folder / "monitoring" / name).read_bytes(), expected)

    def test_licence_is_stated(self) -> None:
        notice = (self.root / "usr/share/doc/quorate/copyright").read_text()
        self.assertIn("/usr/share/common-licenses/Apache-2.0", notice)
        self.assertEqual((self.tarball / "LICENSE").read_bytes(), (SOURCE / "LICENSE").read_bytes())

    def test_every_package_with_the_binary_has_the_licences_of_its_crates(self) -> None:
        name = "THIRD-PARTY-LICENSES"
        licences = (self.tarball / name).read_text()
        for expected in ["\nwasmtime ", "\nopenraft ", "\nwit-bindgen ", "Permission is hereby"]:
            self.assertIn(expected, licences)

        self.assertEqual((self.root / "usr/share/doc/quorate" / name).read_text(), licences)
        [npm] = self.dist.glob("quorate-cli-linux-*.tgz")
        self.assertEqual(run("tar", "-xzOf", npm, f"package/{name}"), licences)
        [wheel] = self.dist.glob("quorate_cli-*.whl")
        with zipfile.ZipFile(wheel) as archive:
            self.assertTrue(any(path.endswith(f"licenses/{name}") for path in archive.namelist()))

    def test_changelog_names_the_version_of_the_package_and_of_its_binary(self) -> None:
        changelog = self.tarball / "changelog"
        packed = (self.root / "usr/share/doc/quorate/changelog.gz").read_bytes()
        self.assertEqual(gzip.decompress(packed), changelog.read_bytes())
        self.assertEqual(
            run("dpkg-parsechangelog", "--file", changelog, "--show-field", "Version"),
            run("dpkg-deb", "--field", self.deb, "Version"),
        )
        for binary in [self.root / "usr/bin/quorate", self.tarball / "quorate"]:
            self.assertIn(run(binary, "--version").strip(), changelog.read_text())


if __name__ == "__main__":
    Packages.dist = Path(sys.argv.pop(1)).resolve()
    unittest.main(verbosity=2)
