"""Checks every relative link and anchor in the repository's Markdown files.

usage: docs/site/check-links [PAGE...]
"""

import sys
from functools import cache
from pathlib import Path, PurePosixPath

from pages import ROOT, Link, headings, links, repository_files


def is_frozen(page: str) -> bool:
    """The README of a set of fixtures is maintained, but the files of a release never change."""
    return page.startswith("tests/fixtures/") and page.count("/") > 3


@cache
def existing_paths() -> set[str]:
    files = repository_files()
    return {*files, *(str(folder) for file in files for folder in PurePosixPath(file).parents)}


@cache
def anchors(page: str) -> set[str]:
    return {heading.anchor for heading in headings((ROOT / page).read_text())}


def fault(link: Link) -> str | None:
    if link.path not in existing_paths():
        return "no such file"
    if link.anchor and link.path.endswith(".md") and link.anchor not in anchors(link.path):
        return "no such heading"
    return None


def main() -> int:
    named = [str(Path(argument).resolve().relative_to(ROOT)) for argument in sys.argv[1:]]
    pages = named or [page for page in repository_files("*.md") if not is_frozen(page)]

    checked = broken = 0
    for page in pages:
        for link in links(page, (ROOT / page).read_text()):
            checked += 1
            if reason := fault(link):
                print(f"{page}:{link.line}: {link.written}: {reason}")
                broken += 1

    print(f"{broken} of {checked} links in {len(pages)} pages are broken")
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())
