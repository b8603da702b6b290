"""Adds the compiled core to a wheel, and its sources to an sdist.

`QUORATE_CORE` names the Cargo profile, which is `release` by default. With `none`, or without
cargo, the wheel is pure: its clients work, and its workers say how to get the core.
"""

import os
import platform
import re
import runpy
import sys
import sysconfig
import tempfile
import tomllib
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

# The binding, and the crates of this repository that it depends on.
_BINDING = "host/clients/python/binding"
_CRATES = ["host/core/types", "host/core/worker", "host/core/bridge", "host/clients/rust"]


class Hook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self._core = runpy.run_path(f"{self.root}/core_build.py")
        self._scratch = tempfile.TemporaryDirectory()
        files = build_data["force_include"]

        if self.target_name == "sdist":
            files |= self._sources()
            return

        profile = os.environ.get("QUORATE_CORE")
        cargo = self._core["find_cargo"]()
        if profile == "none" or not (cargo or profile):
            return

        library = self._core["compile_core"](cargo or "cargo", profile or "release")
        files[str(library)] = self._core["MODULE"]
        if licences := os.environ.get("QUORATE_CORE_LICENCES"):
            build_data["extra_metadata"][licences] = "THIRD-PARTY-LICENSES"
        build_data["pure_python"] = False
        build_data["tag"] = f"cp311-abi3-{self._platform(library)}"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._scratch.cleanup()

    def _sources(self) -> dict[str, str]:
        """The crates keep their places below `crates/`, so that their paths stay valid."""
        root: Path = self._core["repository"]()
        files = {}
        for crate in [_BINDING, *_CRATES]:
            for part in ("Cargo.toml", "src"):
                files[str(root / crate / part)] = f"crates/{crate}/{part}"
        files[str(root / _BINDING / "Cargo.lock")] = f"crates/{_BINDING}/Cargo.lock"

        # The crates inherit their versions and dependencies from the workspace.
        manifest = Path(self._scratch.name, "Cargo.toml")
        manifest.write_text(_workspace_of_crates((root / "Cargo.toml").read_text()))
        return files | {str(manifest): "crates/Cargo.toml"}

    def _platform(self, library: Path) -> str:
        """The oldest system that loads the library, so that pip rejects older ones."""
        if sys.platform == "darwin":
            # From macOS 11 on, pip accepts only tags whose minor version is 0.
            major = int(os.environ.get("MACOSX_DEPLOYMENT_TARGET", "11").split(".")[0])
            return f"macosx_{max(major, 11)}_0_{platform.machine()}"

        system, _, cpu = re.sub(r"[-.]", "_", sysconfig.get_platform()).partition("_")
        if system == "linux" and self._core["is_musl"]():
            return f"musllinux_1_2_{cpu}"
        if system == "linux":
            minors = re.findall(rb"GLIBC_2\.(\d+)\0", library.read_bytes())
            return f"manylinux_2_{max(map(int, minors))}_{cpu}"
        return f"{system}_{cpu}".rstrip("_")


def _workspace_of_crates(manifest: str) -> str:
    """Leaves out the other members, and the profiles that name them."""
    tables = manifest[manifest.index("[workspace.package]") :].partition("\n[profile.")[0]
    resolver = tomllib.loads(manifest)["workspace"]["resolver"]
    return f'[workspace]\nresolver = "{resolver}"\nmembers = {_CRATES}\n\n{tables}\n'
