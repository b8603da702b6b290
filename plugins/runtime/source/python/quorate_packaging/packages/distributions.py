"""Installs exactly the resolved version of each package, in a folder of its own in the cache.

Such a folder has `files` for the sandbox, `native` for the interpreter, and `facts.json`.
"""

import email.parser
import json
import os
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field
from pathlib import Path

from quorate_sandbox import syntax
from quorate_sandbox.places import RUN_OUTSIDE

from ..cache import digests, filled, key_of
from ..native.linking import Library, linked_name
from ..problems import Problem, notice, warn
from ..request import Request
from . import fallbacks
from .projects import Project
from .releases import Json, Release, normalized
from .uv import Failed, Uv, to_toml

# Raise this when the same file would give another folder.
_FORMAT = 1
_DOWNLOADS_MAX = 8
# A larger wheel for Linux is not worth its download, since no package of that size can fall back.
_FALLBACK_BYTES_MAX = 32 << 20
# These differ between machines.
_INSTALLER_FILES = ("INSTALLER", "REQUESTED", "direct_url.json", "uv_cache.json", "uv_build.json")

_PLATFORMS = {"pyodide": "wasm32-pyemscripten_2026_0", "linux": "x86_64-manylinux_2_40"}
_NO_WHEEL = "has no wheel for pure Python or for WebAssembly (Pyodide, Python 3.14)"


@dataclass
class Distribution:
    name: str
    # With its version.
    title: str
    folder: Path
    # Why the sandbox cannot have it.
    obstacle: str | None = None
    # The modules at its top, or right inside its namespace packages.
    modules: list[str] = field(default_factory=list)
    requires: list[str] = field(default_factory=list)
    native: list[str] = field(default_factory=list)
    size: int = 0
    uses_client: bool = False

    @property
    def files(self) -> Path:
        return self.folder / "files"

    @property
    def libraries(self) -> list[Library]:
        return [Library(self.name, name, self.folder / "native" / name) for name in self.native]


def install(releases: list[Release], project: Project, request: Request) -> list[Distribution]:
    """The result includes the packages that are left out."""
    installer = _Installer(request.cache, Uv(request.cache, project))
    if missing := [one for one in releases if not installer.folder_of(one).exists()]:
        notice(f"fetching {len(missing)} of {len(releases)} packages")

    # The project asks for all of a list that `pip freeze` or `pip-compile` has written.
    is_frozen = project.is_requirements and all(one.is_direct for one in releases)
    direct = {one.name for one in releases if one.is_direct}

    # The packages that have to be built come last, so that a refusal does not wait for them.
    installed: list[Distribution] = []
    with ThreadPoolExecutor(_DOWNLOADS_MAX) as pool:
        for has_wheels in (True, False):
            batch = [one for one in releases if bool(one.wheels) == has_wheels]
            installed += pool.map(installer.install, batch)

            required = {name for one in installed for name in one.requires} if is_frozen else set()
            _refuse([one for one in installed if one.obstacle and one.name in direct - required])

    if left_out := [one.title for one in installed if one.obstacle]:
        warn(
            f"left out, because the sandbox cannot run their native code: {', '.join(left_out)};"
            " other packages list them, and importing one raises an ImportError"
        )
    return sorted(installed, key=lambda one: one.name)


def _refuse(unsuitable: list[Distribution]) -> None:
    if unsuitable:
        lines = [f"the package `{one.title}` {one.obstacle}" for one in unsuitable]
        advice = f"The sandbox cannot run other native code. Do without it, or {RUN_OUTSIDE}"
        raise Problem("\n".join([*lines, advice]))


class _Installer:
    def __init__(self, cache: Path, uv: Uv) -> None:
        self._root = cache / "python/distributions"
        self._uv = uv

    def folder_of(self, release: Release) -> Path:
        source = release.wheel.file if release.wheel else release.entry
        key = key_of(_FORMAT, source, release.local_files, digests(release.local_files))
        return self._root / f"{release.name}-{key}"

    def install(self, release: Release) -> Distribution:
        folder = self.folder_of(release)
        try:
            filled(folder, lambda staging: self._fill(staging, release))
        except Failed as failure:
            if release.wheels or release.local_files:
                raise Problem(f"cannot install `{release}` for the sandbox:\n{failure}") from None

            # This is not kept, because the cause may pass.
            cause = str(failure).splitlines()[0]
            obstacle = f"{_NO_WHEEL}, and its source gives none ({cause})"
            return _unseen(release, folder, obstacle)
        return Distribution(folder=folder, **json.loads((folder / "facts.json").read_bytes()))

    def _fill(self, folder: Path, release: Release) -> None:
        wheel = release.wheel
        is_portable = bool(wheel and (wheel.is_pure or wheel.is_pyodide))
        is_small = wheel and wheel.file.get("size", 0) <= _FALLBACK_BYTES_MAX

        # The source of a package that publishes native wheels would only give another.
        if release.wheels and not (is_portable or is_small):
            found = _unseen(release, folder, _NO_WHEEL)
        else:
            found = Distribution(release.name, str(release), folder)
            self._unpack(release, found)
            _examine(found, is_portable, has_pyodide_code=bool(wheel and wheel.is_pyodide))

        facts = {name: value for name, value in asdict(found).items() if name != "folder"}
        (folder / "facts.json").write_text(json.dumps(facts))

    def _unpack(self, release: Release, found: Distribution) -> None:
        entry: Json = release.entry
        options = ["--no-deps", "--no-compile-bytecode", "--reinstall", f"--target={found.files}"]
        wheel = release.wheel
        if wheel and "wheels" in entry:
            entry = {"name": entry["name"], "version": entry["version"], "wheels": [wheel.file]}
        if wheel and not wheel.is_pure:
            platform = _PLATFORMS["pyodide" if wheel.is_pyodide else "linux"]
            options.append(f"--python-platform={platform}")

        lock = found.folder / "pylock.toml"
        head = 'lock-version = "1.0"\ncreated-by = "quorate"\n'
        lock.write_text(f"{head}packages = {to_toml([entry])}\n", "utf-8")
        version = wheel.python_version if wheel else "3.14"
        self._uv.pip("install", f"--requirements={lock}", *options, version=version)
        lock.unlink()


def _unseen(release: Release, folder: Path, obstacle: str) -> Distribution:
    modules = [release.name.replace("-", "_")]
    return Distribution(release.name, str(release), folder, obstacle, modules)


def _examine(found: Distribution, is_portable: bool, *, has_pyodide_code: bool) -> None:
    """Fills in the facts, and removes from the files what the sandbox cannot use."""
    root = found.files
    _remove_traces(root)
    files = sorted(path.relative_to(root) for path in root.rglob("*") if path.is_file())
    native = [name for name in files if re.search(r"\.(so(\.\d+)*|pyd|dylib)$", name.name)]

    found.modules = _modules([*native, *(name for name in files if name.suffix == ".py")])
    found.requires = _requirements(root)
    if not is_portable and (module := fallbacks.needed_module(root, native)):
        found.obstacle = f"needs the native module `{module}`, and {_NO_WHEEL}"
        return shutil.rmtree(root)

    for name in native:
        if not has_pyodide_code:
            (root / name).unlink()
            continue

        linked = linked_name(name.as_posix())
        found.native.append(linked)
        os.renames(root / name, found.folder / "native" / linked)
        (root / linked).parent.mkdir(parents=True, exist_ok=True)
        (root / linked).touch()

    found.size = sum(path.stat().st_size for path in root.rglob("*") if path.is_file())
    found.uses_client = any(_uses_client(root / name) for name in files if name.suffix == ".py")


def _remove_traces(root: Path) -> None:
    """The scripts name this machine's Python, and the sandbox cannot run them."""
    shutil.rmtree(root / "bin", ignore_errors=True)
    (root / ".lock").unlink(missing_ok=True)

    for metadata in root.glob("*.dist-info"):
        for name in _INSTALLER_FILES:
            (metadata / name).unlink(missing_ok=True)

        record = metadata / "RECORD"
        lines = record.read_text("utf-8").splitlines(keepends=True)
        kept = [line for line in lines if (root / line.rsplit(",", 2)[0].strip('"')).exists()]
        # uv may have linked the file to its own cache.
        record.unlink()
        record.write_text("".join(kept), "utf-8")


def _modules(files: list[Path]) -> list[str]:
    every = {fallbacks.module_of(name) for name in files}

    def outermost(module: str) -> str:
        parts = module.split(".")
        parents = (".".join(parts[:count]) for count in range(1, len(parts) + 1))
        return next(parent for parent in parents if parent in every)

    return sorted(set(map(outermost, every)))


def _requirements(root: Path) -> list[str]:
    """The names of the packages that it may need, with any extra."""
    parser = email.parser.BytesHeaderParser()
    headers = (parser.parsebytes(file.read_bytes()) for file in root.glob("*.dist-info/METADATA"))
    lines = (line for fields in headers for line in fields.get_all("Requires-Dist", []))
    return sorted({normalized(re.split(r"[^\w.-]", str(line))[0]) for line in lines})


def _uses_client(file: Path) -> bool:
    source = file.read_bytes()
    if not (b"quorate" in source and (b"Client" in source or b"*" in source)):
        return False
    facts = syntax.read(source)
    # The file may have syntax that only the sandbox's Python knows.
    return b"Client" in source if facts["error"] else facts["uses_client"]
