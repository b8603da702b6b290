"""Asks git which local files it ignores. Those often hold keys, so they are not uploaded.

js/packaging/ignored.mjs follows the same rules.
"""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from .problems import Problem

INCLUDE_FILE = ".quorateinclude"
WAY_OUT = (
    f"pass secrets with `--secret`, and list a file that every viewer may read in {INCLUDE_FILE}"
)
# git's other exit codes mean an error.
_ANSWERED = (0, 1)


class IgnoredFiles:
    def __init__(self, entry: Path) -> None:
        self._folder = entry.parent
        self._git = shutil.which("git")
        # A git hook sets variables that would select its own repository.
        self._env = {name: it for name, it in os.environ.items() if not name.startswith("GIT_")}
        self._names: dict[Path, set[str]] = {}

        listed = self._folder / INCLUDE_FILE
        lines = listed.read_text("utf-8-sig").splitlines() if listed.is_file() else []
        paths = [line for line in map(str.strip, lines) if line and not line.startswith("#")]
        self._included = [entry.resolve(), *((self._folder / path).resolve() for path in paths)]

    def __contains__(self, file: Path) -> bool:
        target = file.resolve()
        if any(target.is_relative_to(included) for included in self._included):
            return False

        link = file.parent.resolve() / file.name
        return any(one.name in self._ignored_in(one.parent) for one in (link, target))

    def _ignored_in(self, folder: Path) -> set[str]:
        if folder not in self._names:
            # The user has chosen to deploy from this folder, so a rule for all of it does not count.
            is_exempt = folder.is_relative_to(self._folder) and "." in self._ask(
                self._folder, ["."]
            )
            root = self._folder if is_exempt else None
            self._names[folder] = self._ask(folder, os.listdir(folder), root)
        return self._names[folder]

    def _ask(self, folder: Path, names: list[str], root: Path | None = None) -> set[str]:
        """Returns the ignored names. With a `root`, only the rules from there down apply."""
        if not self._git:
            if any((one / ".gitignore").exists() for one in (folder, *folder.parents)):
                raise Problem("cannot tell which files .gitignore keeps private; install git")
            return set()

        check = ["check-ignore", "-z", "--stdin"]
        # Without the prefix, a name that starts with a colon would be a pathspec's magic.
        paths = b"".join(os.fsencode(f"./{name}\0") for name in names)
        answer = None if root else self._run(folder, check, paths)
        if answer is None or answer.returncode not in _ANSWERED:
            # Outside a checkout, an empty repository lets git read the .gitignore files.
            with tempfile.TemporaryDirectory() as empty:
                self._run(folder, ["init", "--bare", empty])
                options = [f"--git-dir={empty}", f"--work-tree={root or folder.anchor}"]
                answer = self._run(folder, [*options, *check], paths)

        if answer.returncode not in _ANSWERED:
            raise Problem(f"`git check-ignore` failed in {folder}: {os.fsdecode(answer.stderr)}")
        return {path.removeprefix("./") for path in os.fsdecode(answer.stdout).split("\0")}

    def _run(
        self, folder: Path, arguments: list[str], input: bytes = b""
    ) -> "subprocess.CompletedProcess[bytes]":
        line = [str(self._git), *arguments]
        return subprocess.run(
            line, cwd=folder, env=self._env, input=input, capture_output=True, check=False
        )


def describe_needed(file: Path) -> str:
    return f"the worker imports {file}, which git ignores, so it is not uploaded; {WAY_OUT}"
