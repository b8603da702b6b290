"""Wraps the `quorate` binary in a wheel and in npm packages. `.ci/package` runs this program.

The wheel holds the binary as a script, which pip copies into the environment's `bin` folder. npm
cannot choose between files of one package, so each platform has a package with its binary, and
`quorate-cli` has the command that starts it.
"""

import argparse
import base64
import hashlib
import io
import json
import os
import re
import stat
import sys
import tarfile
import zipfile
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
LICENSE = HERE.parents[1] / "LICENSE"
CRATE_LICENCES = "THIRD-PARTY-LICENSES"
NAME = "quorate-cli"
SUMMARY = "The quorate binary: the server and command line of the Quorate coordination runtime"
# `npm pack` gives every file this time, because some tools reject times before 1980.
NPM_FILE_TIME = 499_162_500


@dataclass(frozen=True)
class Platform:
    os: str
    npm_cpu: str
    wheel_cpu: str

    @property
    def npm_package(self) -> str:
        return f"{NAME}-{self.os}-{self.npm_cpu}"


PLATFORMS = {
    "x86_64-unknown-linux-gnu": Platform("linux", "x64", "x86_64"),
    "aarch64-unknown-linux-gnu": Platform("linux", "arm64", "aarch64"),
    "x86_64-apple-darwin": Platform("darwin", "x64", "x86_64"),
    "aarch64-apple-darwin": Platform("darwin", "arm64", "arm64"),
}


@dataclass(frozen=True)
class Build:
    binary: bytes
    crate_licences: bytes
    version: str
    platform: Platform
    folder: Path
    compression: int


def python_version(version: str) -> str:
    """Converts Cargo's version to the normal form of PEP 440: `1.0.0-rc.1` becomes `1.0.0rc1`."""
    phases = {"dev": ".dev", "alpha": "a", "beta": "b", "rc": "rc"}
    parts = re.fullmatch(rf"(\d+\.\d+\.\d+)(?:-({'|'.join(phases)})\.?(\d*))?", version)
    if not parts:
        sys.exit(f"a wheel cannot have the version {version}; use a form like 1.0.0 or 1.0.0-rc.1")

    release, phase, number = parts.groups()
    return f"{release}{phases[phase]}{int(number or 0)}" if phase else release


def wheel_platform(build: Build) -> str:
    """Returns the tag of the oldest system that runs the binary, so that pip rejects older ones."""
    if build.platform.os == "linux":
        glibc = max(int(minor) for minor in re.findall(rb"GLIBC_2\.(\d+)\0", build.binary))
        return f"manylinux_2_{glibc}_{build.platform.wheel_cpu}"

    # From macOS 11 on, pip accepts only tags whose minor version is 0.
    major = int(os.environ["MACOSX_DEPLOYMENT_TARGET"].split(".")[0])
    return f"macosx_{max(major, 11)}_0_{build.platform.wheel_cpu}"


def file_mode(path: str) -> int:
    return 0o755 if Path(path).name == "quorate" else 0o644


def write_wheel(build: Build) -> None:
    version = python_version(build.version)
    stem = f"{NAME.replace('-', '_')}-{version}"
    tag = f"py3-none-{wheel_platform(build)}"
    metadata = (
        f"Metadata-Version: 2.4\nName: {NAME}\nVersion: {version}\nSummary: {SUMMARY}\n"
        "License-Expression: Apache-2.0\nLicense-File: LICENSE\n"
        f"License-File: {CRATE_LICENCES}\n"
    )
    layout = f"Wheel-Version: 1.0\nGenerator: quorate\nRoot-Is-Purelib: false\nTag: {tag}\n"
    files = {
        f"{stem}.data/scripts/quorate": build.binary,
        f"{stem}.dist-info/licenses/LICENSE": LICENSE.read_bytes(),
        f"{stem}.dist-info/licenses/{CRATE_LICENCES}": build.crate_licences,
        f"{stem}.dist-info/METADATA": metadata.encode(),
        f"{stem}.dist-info/WHEEL": layout.encode(),
    }

    record = ""
    for path, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
        record += f"{path},sha256={digest},{len(content)}\n"
    record_path = f"{stem}.dist-info/RECORD"
    files[record_path] = f"{record}{record_path},,\n".encode()

    with zipfile.ZipFile(build.folder / f"{stem}-{tag}.whl", "w") as wheel:
        for path, content in files.items():
            entry = zipfile.ZipInfo(path)
            entry.external_attr = (stat.S_IFREG | file_mode(path)) << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED, build.compression)


def write_npm(build: Build, name: str, fields: dict[str, object], files: dict[str, bytes]) -> None:
    manifest = {
        "name": name,
        "version": build.version,
        "description": SUMMARY,
        "license": "Apache-2.0",
        **fields,
    }
    files = {
        "package.json": json.dumps(manifest, indent=2).encode(),
        "LICENSE": LICENSE.read_bytes(),
        **files,
    }

    tarball = build.folder / f"{name}-{build.version}.tgz"
    with tarfile.open(tarball, "w:gz", compresslevel=build.compression) as archive:
        for path, content in files.items():
            entry = tarfile.TarInfo(f"package/{path}")
            entry.size = len(content)
            entry.mode = file_mode(path)
            entry.mtime = NPM_FILE_TIME
            archive.addfile(entry, io.BytesIO(content))


def write_npm_binary(build: Build) -> None:
    fields: dict[str, object] = {"os": [build.platform.os], "cpu": [build.platform.npm_cpu]}
    # Yarn keeps other packages in zip files, from which no program can start.
    fields["preferUnplugged"] = True
    if build.platform.os == "linux":
        fields["libc"] = ["glibc"]

    files = {"quorate": build.binary, CRATE_LICENCES: build.crate_licences}
    write_npm(build, build.platform.npm_package, fields, files)


def write_npm_launcher(build: Build, *, for_registry: bool) -> None:
    fields: dict[str, object] = {"bin": {"quorate": "quorate"}, "main": "index.cjs"}
    binaries = {platform.npm_package: build.version for platform in PLATFORMS.values()}
    if for_registry:
        fields["optionalDependencies"] = binaries
    else:
        # npm would download dependencies from anyone who had registered these names.
        fields["peerDependencies"] = binaries
        fields["peerDependenciesMeta"] = {name: {"optional": True} for name in binaries}

    names = ["quorate", "index.cjs", "spawn.cjs"]
    files = {name: (HERE / "npm" / name).read_bytes() for name in names}
    write_npm(build, NAME, fields, files)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--version", required=True, help="the binary's version")
    parser.add_argument("--target", required=True, help="the binary's Rust target")
    parser.add_argument("--crate-licences", type=Path, required=True, help="from crate_licences.py")
    parser.add_argument("--compression", type=int, default=6, help="from 1 to 9")
    parser.add_argument("--for-registry", action="store_true", help="as in .ci/package")
    args = parser.parse_args()

    platform = PLATFORMS.get(args.target)
    if not platform:
        print(f"the binary has no wheel or npm package for {args.target}", file=sys.stderr)
        return

    binary, licences = args.binary.read_bytes(), args.crate_licences.read_bytes()
    build = Build(binary, licences, args.version, platform, args.folder, args.compression)
    write_wheel(build)
    write_npm_binary(build)
    write_npm_launcher(build, for_registry=args.for_registry)


if __name__ == "__main__":
    main()
