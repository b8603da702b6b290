"""Takes the examples from the manual, and builds them once for all runs with the same sources."""

import fcntl
import hashlib
import json
import os
import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

from .options import PROGRAMS, ROOT, Options

_TYPESCRIPT_PAGE = ROOT / "host/clients/typescript/README.md"
_TYPESCRIPT_TEMPLATE = PROGRAMS / "order.ts"


def _excerpt(page: Path, pattern: str) -> str:
    found = re.search(pattern, page.read_text(), re.DOTALL | re.MULTILINE)
    assert found, f"{page} no longer has an example that matches {pattern}"
    return found[1]


def _typescript_source() -> str:
    handler = _excerpt(_TYPESCRIPT_PAGE, r'^(worker\.task\("order".*?^\}[^\n]*\);)')
    return _TYPESCRIPT_TEMPLATE.read_text().replace("// HANDLER", handler)


def typescript_order(options: Options) -> Path:
    """Returns a program that has the handler of the TypeScript client's README."""
    client = options.clients / "typescript"
    manifest = client / "package.json"

    def build(folder: Path) -> None:
        shutil.copytree(client / "src", folder / "src")
        (folder / "src/order.ts").write_text(_typescript_source())
        shutil.copy(manifest, folder)

        version = json.loads(manifest.read_text())["devDependencies"]["typescript"]
        install = ["npm", "install", "--silent", "--no-audit", "--no-fund", f"typescript@{version}"]
        subprocess.run([*install, "--prefix", options.cache], check=True)

        tsc = options.cache / "node_modules/.bin/tsc"
        flags = ["--noCheck", "--module", "nodenext", "--target", "es2022"]
        flags += ["--rootDir", "src", "--outDir", "dist"]
        subprocess.run([tsc, *flags, "src/index.ts", "src/order.ts"], cwd=folder, check=True)

        # A checkout of release 0.1.0 has no core.
        if (script := client / "build.mjs").exists():
            environment = os.environ | {"NODE_PATH": str(options.cache / "node_modules")}
            subprocess.run(["node", script, folder / "dist"], env=environment, check=True)

        package = folder / "node_modules/quorate"
        package.mkdir(parents=True)
        (folder / "dist/order.js").rename(folder / "order.mjs")
        for name in ("dist", manifest.name):
            (folder / name).rename(package / name)

    sources = [_TYPESCRIPT_PAGE, _TYPESCRIPT_TEMPLATE, manifest, client / "src"]
    sources += [options.clients.parent / "core", *client.glob("core/src")]
    return _cached(options, "typescript", sources, build) / "order.mjs"


def source_order(options: Options, folder: Path) -> Path:
    """Writes the same program as source, and makes sure that the user's cache has its interpreter."""
    folder.mkdir()
    file = folder / "order.ts"
    file.write_text(_typescript_source())

    subprocess.run([options.binary, "plugin", "build", file.name], cwd=folder, check=True)
    return file


def hosted_order(options: Options) -> Path:
    """Returns the component of docs/guides/hosted-workflows.md, in Rust."""
    example = ROOT / "plugins/examples/order/rust"

    def build(folder: Path) -> None:
        create = ["plugin", "new", "order", "--lang", "rust", "--world", "agent"]
        subprocess.run([options.binary, *create], cwd=folder, check=True)
        project = folder / "order"
        shutil.copytree(example, project, dirs_exist_ok=True)

        # The build of the built-in plugins has compiled these versions of the dependencies.
        shutil.copy(ROOT / "plugins/Cargo.lock", project)
        env = os.environ | {"CARGO_BUILD_BUILD_DIR": str(options.cache.parent / "plugins")}
        subprocess.run([options.binary, "plugin", "build"], cwd=project, env=env, check=True)

    return _cached(options, "hosted", [example], build) / "order/order.wasm"


def example_policies(options: Options, *names: str) -> list[Path]:
    """Returns the components of example policies, which are crates of the plugins workspace."""
    # The linker of this target produces a component.
    target = "wasm32-wasip2"
    subprocess.run(["rustup", "--quiet", "target", "add", target], cwd=ROOT, check=True)

    # The build of the built-in plugins has compiled the binding generator in this folder.
    folder = options.cache.parent / "plugins"
    command = ["cargo", "build", "--quiet", "--release", "--locked", "--target", target]
    command += ["--target-dir", str(folder), *(f"--package={name}" for name in names)]
    subprocess.run(command, cwd=ROOT / "plugins", check=True)

    return [folder / target / "release" / f"{name.replace('-', '_')}.wasm" for name in names]


def _cached(
    options: Options, name: str, sources: list[Path], build: Callable[[Path], None]
) -> Path:
    digest = hashlib.sha256()
    for source in sources:
        for file in filter(Path.is_file, [source, *sorted(source.rglob("*"))]):
            digest.update(file.name.encode() + file.read_bytes())
    folder = options.cache / f"{name}-{digest.hexdigest()[:16]}"

    with (options.cache / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "built").exists():
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            build(folder)
            (folder / "built").touch()
    return folder
