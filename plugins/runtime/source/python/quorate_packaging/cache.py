"""Keeps the result of each stage in a folder that is named after its inputs, and never changes."""

import fcntl
import hashlib
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable
from pathlib import Path

from .problems import Problem, notice

# The pinned tools. Each is downloaded when it is first needed.
_VERSIONS = {
    # Resolves and installs packages.
    "uv": "0.14.1",
    # Evaluates markers.
    "packaging": "26.4",
    # Has the time zone database, in the form that every library can read.
    "pytz": "2026.6",
    # Assembles the functions that native modules miss.
    "wasmtime": "51.0.0",
    # Has the routines for 128-bit numbers, which some native modules in C expect of their host.
    "ziglang": "0.17.1",
}


def key_of(*inputs: object) -> str:
    return hashlib.sha256(repr(inputs).encode()).hexdigest()[:24]


def digests(files: Iterable[Path]) -> list[str]:
    return [hashlib.sha256(file.read_bytes()).hexdigest() for file in files]


def filled(folder: Path, fill: Callable[[Path], object]) -> Path:
    """Returns `folder`. Unless it exists, `fill` gets an empty one, which then takes its name."""
    if folder.exists():
        return folder

    folder.parent.mkdir(parents=True, exist_ok=True)
    with open(folder.with_name(f".{folder.name}.lock"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if folder.exists():
            return folder

        staging = Path(tempfile.mkdtemp(prefix=".", dir=folder.parent))
        try:
            fill(staging)
            staging.rename(folder)
        finally:
            shutil.rmtree(staging, ignore_errors=True)
    return folder


def tool_folder(cache: Path, name: str) -> Path:
    return cache / "tools" / f"{name}-{_VERSIONS[name]}"


def tool(cache: Path, name: str) -> Path:
    """Returns the folder in which pip has installed a tool."""
    folder = tool_folder(cache, name)

    def install(staging: Path) -> None:
        notice(f"downloading {name} {_VERSIONS[name]} to {folder} (first use only)")
        line = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        line += ["--no-deps", "--target", str(staging), f"{name}=={_VERSIONS[name]}"]
        done = subprocess.run(line, capture_output=True, text=True, check=False)
        if done.returncode:
            raise Problem(f"pip cannot download {name}, which the deploy needs:\n{done.stderr}")

    return filled(folder, install)
