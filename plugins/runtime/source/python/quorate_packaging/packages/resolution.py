"""Asks uv for the versions that a project needs, on all platforms. The sandbox's markers then select.

The result does not depend on which versions have a suitable wheel, so none is swapped for an older.
"""

import hashlib
import importlib
import json
import os
import re
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from ..cache import digests, filled, key_of, tool
from ..problems import Problem, notice
from ..request import Request
from . import library
from .projects import OTHER_LOCKS, PYPROJECT, UV_LOCK, Project, read_toml, text_of
from .releases import Json, Release, normalized
from .uv import Failed, Uv

# PEP 508's variables, as the sandbox's Python reports them.
_ENVIRONMENT = {
    "implementation_name": "cpython",
    "implementation_version": "3.14.0",
    "os_name": "posix",
    "platform_machine": "wasm32",
    "platform_python_implementation": "CPython",
    "platform_release": "0.0.0",
    "platform_system": "wasi",
    "platform_version": "0.0.0",
    "python_full_version": "3.14.0",
    "python_version": "3.14",
    "sys_platform": "wasi",
}
_PYLOCK = ["--format=pylock.toml", "--no-header"]
_FILE_FIELDS = ("url", "path", "size", "hashes", "subdirectory")


def resolve(project: Project, request: Request) -> list[Release]:
    inputs = [file for file in project.inputs if file.is_file()]
    settings = sorted(pair for pair in os.environ.items() if pair[0].startswith(("PIP_", "UV_")))
    code = digests(sorted(Path(__file__).parent.glob("*.py")))
    key = key_of(code, project.manifest, inputs, digests(inputs), settings)

    def write(folder: Path) -> None:
        notice(f"resolving the packages of {os.path.relpath(project.manifest, request.cwd)}")
        releases = _Resolver(project, request).releases()
        listed = [[release.entry, release.is_direct] for release in releases]
        (folder / "releases.json").write_text(json.dumps(listed))

    folder = filled(request.cache / "python/resolutions" / key, write)
    return [Release(*fields) for fields in json.loads((folder / "releases.json").read_bytes())]


class _Resolver:
    def __init__(self, project: Project, request: Request) -> None:
        self._project = project
        self._request = request
        self._uv = Uv(request.cache, project)

        sys.path.insert(0, str(tool(request.cache, "packaging")))
        self._packaging: Any = importlib.import_module("packaging")
        importlib.import_module("packaging.requirements")

    def releases(self) -> list[Release]:
        project = self._project
        has_lock = not project.is_requirements and (project.workspace / UV_LOCK).is_file()
        try:
            pylock, direct = self._export() if has_lock else self._compile()
        except Failed as failure:
            raise Problem(
                f"cannot resolve the packages of {project.manifest}:\n{failure}"
            ) from None

        entries = tomllib.loads(pylock).get("packages", [])
        entries = [
            it for it in entries if it["name"] != library.NAME and self._holds(it.get("marker"))
        ]
        entries = [_portable(entry, project.folder) for entry in entries]
        if project.is_requirements:
            _apply_hashes(entries, project)
        return [Release(it, it["name"] in direct or "directory" in it) for it in entries]

    def _holds(self, marker: object) -> bool:
        return not marker or self._packaging.markers.Marker(str(marker)).evaluate(_ENVIRONMENT)

    def _export(self) -> tuple[str, set[str]]:
        """Returns the lock as pylock.toml, and the names of the direct dependencies."""
        lock_file = self._project.workspace / UV_LOCK
        lock = read_toml(lock_file)
        pythons = self._packaging.specifiers.SpecifierSet(lock.get("requires-python", ""))
        platforms = lock.get("supported-markers", [None])
        if _ENVIRONMENT["python_full_version"] not in pythons or not any(
            map(self._holds, platforms)
        ):
            raise Problem(
                f"{lock_file} is not for the sandbox, which has Python 3.14.0 on the platform `wasi`;"
                " widen `requires-python` and any `environments` in pyproject.toml, and run `uv lock`"
            )

        declared = read_toml(self._project.manifest).get("project", {})
        name = normalized(declared.get("name", ""))
        packages = lock.get("package", [])
        own: Json = next((it for it in packages if it["name"] == name), {})
        if stale := self._stale_manifest(packages) if own else self._project.manifest:
            raise Problem(f"{lock_file} does not match {stale}; run `uv lock`")

        # The sandbox has the library's transport built in.
        users = {it["name"] for it in packages if library.TRANSPORT in _dependencies(it)}
        pruned = [f"--prune={library.TRANSPORT}"] if users == {library.NAME} else []
        options = ["--frozen", "--no-default-groups", "--no-emit-project", *pruned]
        direct = {it["name"] for it in own.get("dependencies", [])}
        return self._uv.run("export", *options, *_PYLOCK), direct

    def _stale_manifest(self, packages: list[Json]) -> Path | None:
        """`uv lock --check` would need the project's own version of Python, and often its indexes."""
        for package in packages:
            source = package.get("source", {})
            for kind in source.keys() & {"directory", "editable", "virtual"}:
                manifest: Path = self._project.workspace / source[kind] / PYPROJECT
                if self._differs(manifest, package):
                    return manifest
        return None

    def _differs(self, manifest: Path, locked: Json) -> bool:
        """Compares the dependencies that apply in the sandbox, because uv rewrites markers."""
        declared = read_toml(manifest).get("project")
        if not declared or "dependencies" in declared.get("dynamic", []):
            return False

        try:
            parse = self._packaging.requirements.Requirement
            wanted = [parse(line) for line in declared.get("dependencies", [])]
        except ValueError as error:
            raise Problem(f"{manifest} has an invalid dependency: {error}") from None
        wanted = [one for one in wanted if self._holds(one.marker)]

        recorded = locked.get("metadata", {}).get("requires-dist", [])
        recorded = [one for one in recorded if self._holds(one.get("marker"))]

        is_added = any(not any(_fits(one, it) for it in recorded) for one in wanted)
        is_removed = any(not any(_fits(one, it) for one in wanted) for it in recorded)
        return is_added or is_removed

    def _compile(self) -> tuple[str, set[str]]:
        with tempfile.TemporaryDirectory() as folder:
            scratch = Path(folder)
            wheel = library.write_wheel(scratch, self._request.version).as_uri()
            pins = scratch / "pins.txt"
            pins.write_text("".join(self._pins_of_other_locks()))
            own = scratch / "library.txt"
            common = [self._project.manifest.name, "--universal", f"--constraints={pins}"]

            # A constraint keeps the extras that the project asks for, wherever it does.
            own.write_text(f"{library.NAME} @ {wheel}")
            arguments = [*common, f"--constraints={own}"]
            try:
                pylock = self._uv.pip("compile", *arguments, *_PYLOCK)
            except Failed as failure:
                if not re.search(rf"(?<![\w/.-]){library.NAME}(?![\w/-])", str(failure)):
                    raise

                # The project wants another version or source, which only an override replaces.
                texts = [str(failure), *map(text_of, self._project.requirement_files)]
                own.write_text(f"{library.NAME}[{library.extras_in(texts)}] @ {wheel}")
                arguments = [*common, f"--overrides={own}"]
                pylock = self._uv.pip("compile", *arguments, *_PYLOCK)

            listing = self._uv.pip("compile", *arguments, "--offline", "--annotation-style=line")

        # Such as `idna==3.7  # via -c constraints.txt, -r base.txt` or `# via shop (pyproject.toml)`.
        direct = re.findall(r"(?m)^(\w[\w.-]*).*# via .*(?:-r |pyproject\.toml\))", listing)
        return pylock, set(direct)

    def _pins_of_other_locks(self) -> Iterator[str]:
        for name in () if self._project.is_requirements else OTHER_LOCKS:
            versions: dict[str, list[str]] = {}
            for package in read_toml(self._project.folder / name).get("package", []):
                versions.setdefault(package["name"], []).append(package["version"])

            for package, locked in versions.items():
                # A package may be locked once for each range of Python's versions.
                newest = max(locked, key=self._packaging.version.Version)
                if package != library.NAME:
                    yield f"{package}=={newest}\n"


def _dependencies(package: Json) -> set[str]:
    groups = [package.get("dependencies", []), *package.get("optional-dependencies", {}).values()]
    return {one["name"] for group in groups for one in group}


def _fits(requirement: Any, locked: Json) -> bool:
    # The lock has no versions for a package with a source of its own.
    has_source = locked.keys() & {"directory", "editable", "git", "path", "url", "virtual"}
    has_versions = has_source or requirement.specifier == locked.get("specifier", "")
    has_extras = set(map(normalized, requirement.extras)) == set(locked.get("extras", []))
    return bool(locked["name"] == normalized(requirement.name) and has_versions and has_extras)


def _portable(entry: Json, base: Path) -> Json:
    """Keeps what an installation needs, in a form that is valid in any folder."""

    def file_of(file: Json) -> Json:
        kept = {name: file[name] for name in _FILE_FIELDS if name in file}
        if "path" in kept:
            kept["path"] = os.path.abspath(base / kept["path"])
            if os.path.isfile(kept["path"]) and not kept.get("hashes"):
                digest = hashlib.sha256(Path(kept["path"]).read_bytes()).hexdigest()
                kept["hashes"] = {"sha256": digest}
        return kept

    kept: Json = {name: entry[name] for name in ("name", "version", "vcs") if name in entry}
    kept |= {
        name: file_of(entry[name]) for name in ("sdist", "archive", "directory") if name in entry
    }
    if wheels := entry.get("wheels"):
        kept["wheels"] = [file_of(wheel) for wheel in wheels]
    return kept


def _apply_hashes(entries: list[Json], project: Project) -> None:
    """As with pip, one `--hash` rules out each file that has none. uv checks them as it downloads."""
    text = "\n".join(map(text_of, project.requirement_files))
    allowed = set(re.findall(r"(?m)^[^#\n]*?--hash[= ]+sha256:(\w+)", text))
    if not allowed:
        return
    allowed.update(re.findall(r"sha256[:=](\w+)", text))

    def is_allowed(file: Json) -> bool:
        return file.get("hashes", {}).get("sha256") in allowed

    for entry in entries:
        if "directory" in entry or "vcs" in entry:
            continue

        wheels = [wheel for wheel in entry.pop("wheels", []) if is_allowed(wheel)]
        for kind in ("sdist", "archive"):
            if kind in entry and not is_allowed(entry[kind]):
                del entry[kind]

        if wheels:
            entry["wheels"] = wheels
        elif not entry.keys() & {"sdist", "archive"}:
            raise Problem(
                f"no file of {entry['name']} {entry.get('version', '')} has a hash that"
                f" {project.manifest} lists; generate the hashes again, for Python 3.14"
            )
