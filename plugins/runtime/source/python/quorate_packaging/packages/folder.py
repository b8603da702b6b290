"""Assembles the folder of packages that an instance sees, with their bytecode and the time zones."""

import json
import os
import shutil
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from quorate_sandbox.places import LEFT_OUT, SITE, ZONES

from ..cache import filled, key_of, tool, tool_folder
from ..interpreter import Interpreter
from ..problems import notice
from ..request import Request
from . import library
from .distributions import Distribution

# Raise this when the same packages would give another folder, or other bytecode.
_FORMAT = 2
# Each of these processes compiles in an interpreter of its own.
_COMPILERS_MAX = 4


def assemble(installed: list[Distribution], interpreter: Interpreter, request: Request) -> Path:
    usable = [one for one in installed if not one.obstacle]
    # componentize-py's version decides that of the bytecode.
    python = Path(request.componentize["pythonpath"]).name
    bytecode = request.cache / "python/bytecode" / f"{python}-{_FORMAT}"

    def fill(folder: Path) -> None:
        missing = [one for one in usable if not (bytecode / one.folder.name).exists()]
        _compile(missing, interpreter, bytecode)

        copy = partial(shutil.copytree, copy_function=_link, dirs_exist_ok=True)
        copy(tool(request.cache, "pytz") / "pytz/zoneinfo", folder / ZONES)
        for one in usable:
            copy(one.files, folder / SITE)
            copy(bytecode / one.folder.name, folder / SITE)

        reasons = {
            module: f"the sandbox lacks the package `{one.title}`, which {one.obstacle}"
            for one in installed
            if one.obstacle
            for module in one.modules
        }
        (folder / LEFT_OUT).write_text(json.dumps(reasons))

        for name, text in library.metadata(request.version).items():
            (folder / SITE / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / SITE / name).write_text(text)

    contents = [(one.folder.name, one.obstacle) for one in installed]
    key = key_of(_FORMAT, request.version, python, tool_folder(request.cache, "pytz"), contents)
    return filled(request.cache / "python/packages" / key, fill)


def _compile(missing: list[Distribution], interpreter: Interpreter, bytecode: Path) -> None:
    """Only the sandbox's own Python writes bytecode that it can load."""
    if not missing:
        return
    notice(f"compiling the bytecode of {len(missing)} packages (first use only)")
    bytecode.mkdir(parents=True, exist_ok=True)

    def compile_group(group: list[Distribution]) -> None:
        with tempfile.TemporaryDirectory(prefix=".", dir=bytecode) as scratch:
            names = [one.folder.name for one in group]
            for name in names:
                Path(scratch, name).mkdir()

            folders = {f"/source/{name}/files": f"/target/{name}" for name in names}
            readable = {"/source": missing[0].folder.parent}
            interpreter.run("compile", {"folders": folders}, readable, {"/target": Path(scratch)})
            for name in names:
                filled(bytecode / name, Path(scratch, name).rename)

    # Alone, so that the interpreter itself is compiled only once.
    smallest, *others = sorted(missing, key=lambda one: one.size)
    compile_group([smallest])

    count = min(os.cpu_count() or 1, _COMPILERS_MAX, len(others))
    with ThreadPoolExecutor(_COMPILERS_MAX) as pool:
        list(pool.map(compile_group, (others[first::count] for first in range(count))))


def _link(source: str, target: str) -> None:
    # Two packages may both have a file, such as a namespace's `__init__.py`.
    Path(target).unlink(missing_ok=True)
    try:
        os.link(source, target)
    except OSError:
        shutil.copyfile(source, target)
