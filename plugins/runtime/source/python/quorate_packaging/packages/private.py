"""Keeps the private files of a local package, such as a member of a workspace, on this machine.

Most build backends put whatever they find in the wheel, even if git ignores it.
"""

import dataclasses
import filecmp
import shutil
from pathlib import Path

from ..cache import filled, key_of
from ..ignored import WAY_OUT, IgnoredFiles
from ..problems import warn
from .distributions import Distribution


def leave_out(installed: Distribution, sources: list[Path], ignored: IgnoredFiles) -> Distribution:
    """`sources` are the files from which the package was built, if it is a local one."""
    if not sources:
        return installed

    namesakes: dict[str, list[Path]] = {}
    for source in sources:
        namesakes.setdefault(source.name, []).append(source)

    root = installed.files
    hidden: list[Path] = []
    private: list[Path] = []
    for file in sorted(filter(Path.is_file, root.rglob("*"))):
        name = file.relative_to(root)
        # A backend may move a file to any folder, so only its content shows where it comes from.
        origins = [it for it in namesakes.get(file.name, []) if filecmp.cmp(it, file, False)]
        if file.suffix == ".env" or any(part.startswith(".") for part in name.parts):
            hidden.append(name)
        elif origins and all(origin in ignored for origin in origins):
            private.append(name)

    if private:
        names = ", ".join(map(str, private))
        warn(f"left out of `{installed.name}`, because git ignores them: {names}; {WAY_OUT}")
    return _without(installed, hidden + private) if hidden or private else installed


def _without(installed: Distribution, names: list[Path]) -> Distribution:
    def fill(folder: Path) -> None:
        shutil.copytree(installed.folder, folder, dirs_exist_ok=True)
        for name in names:
            (folder / "files" / name).unlink()

    key = key_of(installed.folder.name, names)
    folder = filled(installed.folder.with_name(f"{installed.name}-{key}"), fill)
    return dataclasses.replace(installed, folder=folder)
