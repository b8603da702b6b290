"""Loads a worker in the sandbox, in order to find its handlers and the rest of its files.

The sandbox sees only files that may be uploaded. If the code has looked for a local module that no
import names, it is loaded again with that module.
"""

import dataclasses
import shutil
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from quorate_sandbox.places import APP, LAYER

from . import ignored
from .interpreter import Interpreter
from .problems import Problem, warn
from .request import Request
from .sources import Sources

# These can be imported, but hardly used.
_UNUSABLE = dict.fromkeys(["multiprocessing", "subprocess"], "the sandbox has no processes")


def describe(
    entry: str, sources: Sources, interpreter: Interpreter, packages: Path, request: Request
) -> dict[str, Any]:
    """Also adds the modules that the code has loaded to `sources`."""
    offered: set[Path] = set()
    while True:
        offered |= sources.files
        imports = list(sources.imports)
        arguments = {
            "entry": entry,
            "variables": request.variables,
            "imports": [dataclasses.asdict(one) for one in imports],
        }
        with tempfile.TemporaryDirectory() as app, tempfile.TemporaryDirectory() as temporary:
            copy(sources, offered, Path(app))
            readable = {APP: Path(app), LAYER: packages}
            writable = {"/tmp": Path(temporary)}
            answer, output = interpreter.run("load", arguments, readable, writable, is_online=True)

        opened = set(map(Path, answer["opened"]))
        for name in sorted(opened & offered):
            if name.suffix == ".py":
                sources.add(name, is_needed=False)

        further = (set(_sought(answer, sources)) | sources.files) - offered
        if not further:
            break
        offered |= further

    sys.stderr.write(output)
    _report(answer, opened, sources)
    description: dict[str, Any] = answer["description"]
    return description


def copy(sources: Sources, names: Iterable[Path], folder: Path) -> None:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(sources.locate(name), folder / name)


def _sought(answer: dict[str, Any], sources: Sources) -> Iterator[Path]:
    """The local modules that the code has looked for."""
    wanted = [Path(stem) for stem in answer["wanted"]]
    opened = [Path(name) for name in answer["opened"]]

    named = [file for stem in wanted for file in _files_of(stem)]
    named += [name for name in opened if name.suffix == ".py"]
    for name in named:
        exists = sources.locate(name).is_file() and sources.is_visible(name)
        if exists and not sources.leaves_out(name):
            yield name

    # A folder without a file does not exist in the sandbox, so this looks for the nearest modules.
    namespaces = [stem for stem in wanted if not sources.locate(stem / "__init__.py").exists()]
    pending = [*map(Path, answer["listed"]), *namespaces, *opened]
    pending = [folder for folder in pending if sources.is_visible(folder)]
    while pending:
        children = [name for _, name in sources.modules_in(pending.pop())]
        folders = [name for name in children if name.suffix != ".py"]
        files = [*children, *(folder / "__init__.py" for folder in folders)]
        files = [name for name in files if sources.locate(name).is_file()]

        yield from (name for name in files if not sources.is_ignored(name))
        if not files:
            pending += [name for name in folders if not sources.locate(name).is_symlink()]


def _files_of(stem: Path) -> list[Path]:
    return [stem / "__init__.py", Path(f"{stem}.py")]


def _report(answer: dict[str, Any], opened: set[Path], sources: Sources) -> None:
    if failed := answer.get("failed_import"):
        stems = (Path(stem) for stem in answer["wanted"] if Path(stem).name in failed.split("."))
        for name in (name for stem in stems for name in _files_of(stem)):
            if name in sources.left_out:
                raise Problem(ignored.describe_needed(name))
    if needed := opened & sources.left_out:
        raise Problem(
            f"the worker opens {_names(needed)}, which git ignores, so it is not uploaded;"
            f" {ignored.WAY_OUT}"
        )

    for warning in answer["warnings"]:
        warn(warning)
    for one in sources.imports:
        if reason := _UNUSABLE.get(one.module.partition(".")[0]):
            warn(f"{one.place}: `{one.module}` will fail when it is used: {reason}")
    if guessed := sources.guessed & sources.files:
        warn(
            f"{sources.computed_imports[0]}: this may import any module, so the deploy also uploads"
            f' {_names(guessed)}; to avoid that, start the name with a package, as in f"tools.{{x}}"'
        )
    if sources.left_out:
        warn(f"left out, because git ignores them: {_names(sources.left_out)}; {ignored.WAY_OUT}")
    _warn_of_missing_files(opened, sources)

    if problem := answer.get("problem"):
        raise Problem(problem)


def _names(files: set[Path]) -> str:
    return ", ".join(map(str, sorted(files)))


def _warn_of_missing_files(opened: set[Path], sources: Sources) -> None:
    for name in sorted(opened - sources.files):
        if name.suffix == ".pyc" or not sources.locate(name).is_file():
            continue
        if name.name.endswith(".env") or name.name.startswith(".env"):
            way_out = "pass its values with `--env` and `--secret`"
        else:
            way_out = "move it into a package that the worker imports, or use `--mount`"
        warn(f"the worker opens {name}, which is not deployed; {way_out}")
