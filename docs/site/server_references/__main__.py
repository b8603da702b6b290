"""Writes the generated pages, or checks that they are current."""

import argparse
import difflib
import json
import os
import sys
from pathlib import Path

from . import config, metrics, routes
from .cluster import LocalNodes
from .pages import ROOT, SourceError, check_headings


def generate(binary: Path) -> dict[str, str]:
    pages = {"config-keys.md": config.page()}

    with LocalNodes.create(binary) as nodes:
        # Four is the smallest number of nodes that form a council.
        cluster = nodes.dev(servers=4)
        pages["api-routes.md"] = routes.page(json.loads(cluster[0].get("/v1/openapi.json")))
        pages["metrics.md"] = metrics.page(nodes, cluster)

    for name, text in pages.items():
        check_headings(name, text)
    return pages


def is_current(path: Path, text: str) -> bool:
    old = path.read_text() if path.exists() else ""
    if old == text:
        return True

    difference = difflib.unified_diff(old.splitlines(), text.splitlines(), n=0, lineterm="")
    print(*list(difference)[2:40], sep="\n", file=sys.stderr)
    print(f"{path.relative_to(ROOT)} is out of date; run docs/site/references", file=sys.stderr)
    return False


def main() -> int:
    parser = argparse.ArgumentParser(prog="docs/site/references", description=__doc__)
    parser.add_argument("--check", action="store_true", help="fail if a page is out of date")
    arguments = parser.parse_args()

    try:
        pages = generate(Path(os.environ["QUORATE"]))
    except SourceError as error:
        print(f"error: {error}", file=sys.stderr)
        return 1

    folder = ROOT / "docs/reference"
    if arguments.check:
        stale = [name for name, text in pages.items() if not is_current(folder / name, text)]
        return 1 if stale else 0

    for name, text in pages.items():
        (folder / name).write_text(text)
    return 0


sys.exit(main())
