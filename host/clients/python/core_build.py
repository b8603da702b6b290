"""Compiles the extension `_quorate_core` from `binding/`. As a script, it is `build-core`."""

import json
import os
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

PROJECT = Path(__file__).resolve().parent
MODULE = "_quorate_core.pyd" if sys.platform == "win32" else "_quorate_core.abi3.so"


def find_cargo() -> str | None:
    """rustup's folder is missing from the PATH of a shell that was opened before its install."""
    return shutil.which("cargo") or shutil.which("cargo", path=Path.home() / ".cargo/bin")


def repository() -> Path:
    """The folder with the crates that the binding depends on. An sdist has a copy of them."""
    copy = PROJECT / "crates"
    return copy if copy.is_dir() else PROJECT.parents[2]


def compile_core(cargo: str, profile: str) -> Path:
    """Returns the library."""
    root = repository()
    target = Path(os.environ.get("CARGO_TARGET_DIR", root / "target")).absolute() / "bindings"
    command = [cargo, "rustc", "--locked", "--profile", profile, "--target-dir", str(target)]
    command += ["--message-format", "json-render-diagnostics", "--"]
    if sys.platform == "darwin":
        # The interpreter that loads the extension has Python's symbols.
        command += ["-Clink-arg=-undefined", "-Clink-arg=dynamic_lookup"]

    with _progress() as progress:
        built = subprocess.run(
            command,
            cwd=root / "host/clients/python/binding",
            env=_environment(),
            stdout=subprocess.PIPE,
            stderr=progress,
            check=False,
        )
    if built.returncode:
        raise SystemExit(
            "cannot compile the worker's core; it needs Rust 1.95 or later and a C compiler."
            " For a package that has only the clients, set QUORATE_CORE=none"
        )

    messages = map(json.loads, built.stdout.splitlines())
    *_, extension = (one for one in messages if one["reason"] == "compiler-artifact")
    return Path(extension["filenames"][0])


def _environment() -> dict[str, str]:
    environment = os.environ | {"PYO3_BUILD_EXTENSION_MODULE": "1"}
    if sys.platform == "win32":
        return environment | {"PYO3_PYTHON": sys.executable}

    # The stable ABI needs no interpreter, so a new virtual environment causes no rebuild.
    environment["PYO3_NO_PYTHON"] = "1"
    if is_musl():
        # With the default static C runtime, Rust builds no shared library.
        environment["RUSTFLAGS"] = f"{os.environ.get('RUSTFLAGS', '')} -Ctarget-feature=-crt-static"
    return environment


def is_musl() -> bool:
    return "musl" in (sysconfig.get_config_var("HOST_GNU_TYPE") or "")


@contextmanager
def _progress() -> Iterator[IO[str] | None]:
    """pip hides the output of a build, so cargo writes to the terminal, if there is one."""
    try:
        terminal = open("CONOUT$" if sys.platform == "win32" else "/dev/tty", "w")  # noqa: SIM115
    except OSError:
        yield None
        return

    with terminal:
        print("\nCompiling the worker's core, which takes a few minutes", file=terminal, flush=True)
        yield terminal


def main() -> None:
    if not (cargo := find_cargo()):
        raise SystemExit("cannot find cargo; install Rust from https://rustup.rs")
    library = compile_core(cargo, "dev")

    # Writing to the file itself would crash the workers that have loaded it.
    module = PROJECT / "src" / MODULE
    staged = module.with_suffix(".new.so")
    shutil.copy(library, staged)
    staged.replace(module)


if __name__ == "__main__":
    main()
