"""Prints the licences of the Rust crates that the binary and its built-in plugins are made of.

usage: crate_licences.py [MANIFEST]

With a MANIFEST, it prints those of that package instead.
"""

import json
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
NOTICE_FILE = re.compile(r"licen[cs]e|copying|copyright|notice|unlicense", re.IGNORECASE)
RULE = "=" * 80


def output(*command: str) -> str:
    return subprocess.check_output(command, cwd=ROOT, text=True)


def crates(manifest: str, target: str, selection: list[str]) -> Iterator[Any]:
    """The crates from a registry that are linked, without those that only help with the build."""
    common = ["--locked", "--manifest-path", manifest]
    edges = ["--edges", "normal,no-proc-macro", "--prefix", "none"]
    tree = output("cargo", "tree", *common, *edges, "--target", target, *selection)
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}

    listing = output(
        "cargo", "metadata", *common, "--format-version=1", "--filter-platform", target
    )
    for crate in json.loads(listing)["packages"]:
        if crate["source"] and (crate["name"], f"v{crate['version']}") in linked:
            yield crate


def notices(crate: Any) -> list[str]:
    """A crate that bundles a C library has that library's notices in a subfolder."""
    files = sorted(Path(crate["manifest_path"]).parent.rglob("*"))
    is_text = (file for file in files if file.is_file() and file.suffix not in (".rs", ".py"))
    found = (file for file in is_text if NOTICE_FILE.match(file.name))
    return [file.read_text(errors="replace").strip() for file in found]


def main() -> None:
    [host] = re.findall(r"^host: (.*)", output("rustc", "-vV"), re.MULTILINE)
    if len(sys.argv) > 1:
        found = list(crates(sys.argv[1], host, []))
    else:
        found = [
            *crates("Cargo.toml", host, ["--package", "quorate-cli"]),
            *crates("plugins/Cargo.toml", "wasm32-unknown-unknown", ["--workspace"]),
        ]

    # Many crates share a text, which is printed once.
    users: dict[str, set[str]] = defaultdict(set)
    for crate in found:
        name = f"{crate['name']} {crate['version']} ({crate['license']})"
        authors = ", ".join(crate["authors"]) or "its authors"
        stand_in = f"By {authors}. The crate has no licence file; see {crate['repository']}."
        for text in notices(crate) or [stand_in]:
            users[text].add(name)

    sys.stdout.write(
        "Quorate contains these Rust crates. Each text follows the crates that have it.\n"
    )
    for text, names in sorted(users.items(), key=lambda item: sorted(item[1])):
        listed = "\n".join(sorted(names))
        sys.stdout.write(f"\n{RULE}\n{listed}\n{RULE}\n\n{text}\n")


if __name__ == "__main__":
    main()
