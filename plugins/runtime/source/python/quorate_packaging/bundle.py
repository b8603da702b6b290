"""Writes the files and the description of a worker."""

import json
import os
import sys
from functools import partial
from pathlib import Path
from typing import Any

from quorate_sandbox import syntax

from . import ignored, loading
from .cache import filled, key_of
from .interpreter import Interpreter
from .packages import distributions, folder, private, projects, resolution
from .problems import Problem
from .request import Request
from .sources import Sources


def main(entry_path: str, out_path: str) -> int:
    entry = Path(entry_path).parent.resolve() / Path(entry_path).name
    out = Path(out_path).resolve()
    request = Request.read(out / "request.json")
    sources = Sources(entry)
    # Standard output belongs to the CLI.
    os.dup2(2, 1)

    watched = {entry, *projects.places(entry.parent, request.cwd)}
    description: dict[str, Any] = {}
    try:
        description = _package(entry, sources, request, watched)
        loading.copy(sources, sources.files, out / "app")
    except (Problem, OSError) as problem:
        print(f"error: {problem}", file=sys.stderr)
        description = {}

    watched.update(map(sources.locate, sources.files), _include_file(sources))
    watch = sorted(map(str, watched))
    (out / "description.json").write_text(json.dumps(description | {"watch": watch}))
    return 0 if description else 1


def _include_file(sources: Sources) -> list[Path]:
    """The list of ignored files to upload, if a change to it could matter."""
    file = sources.folder / ignored.INCLUDE_FILE
    return [file] if sources.left_out or file.exists() else []


def _package(entry: Path, sources: Sources, request: Request, watched: set[Path]) -> dict[str, Any]:
    """Adds the files of the project and of its local packages to `watched`."""
    installed: list[distributions.Distribution] = []
    if project := projects.find(entry.parent, request.cwd):
        watched.update(project.inputs)
        sources.package_root = project.package_root
        releases = resolution.resolve(project, request)
        watched.update(file for release in releases for file in release.local_files)

        local_files = {release.name: release.local_files for release in releases}
        ignored_files = ignored.IgnoredFiles(entry)
        installed = [
            private.leave_out(one, local_files[one.name], ignored_files)
            for one in distributions.install(releases, project, request)
        ]

    interpreter = Interpreter(request, [it for one in installed for it in one.libraries])
    sources.read_newer = partial(_read_in_sandbox, interpreter, request)
    sources.add(Path(entry.name), is_needed=True)

    packages = folder.assemble(installed, interpreter, request)
    description = loading.describe(entry.name, sources, interpreter, packages, request)
    return {
        "entry": entry.name,
        "uses_client": sources.uses_client or any(one.uses_client for one in installed),
        "interpreter": str(interpreter.component),
        "packages": str(packages),
        "sizes": {one.name: one.size for one in installed if one.size},
        **description,
    }


def _read_in_sandbox(interpreter: Interpreter, request: Request, source: bytes) -> syntax.Facts:
    def read(result: Path) -> None:
        facts, _output = interpreter.run("read", {"source": source.decode("latin-1")})
        (result / "facts.json").write_text(json.dumps(facts))

    result = filled(request.cache / "python/syntax" / key_of(interpreter.component, source), read)
    facts: syntax.Facts = json.loads((result / "facts.json").read_bytes())
    return facts
