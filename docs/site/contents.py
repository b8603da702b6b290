"""Reads the table of contents from docs/README.md.

Each `##` heading is a group, and each item of its list is a page: `- [Title](path): summary`.
"""

import re
from dataclasses import dataclass

from pages import ROOT, links

HOME = "docs/README.md"

_ITEM = re.compile(r"^- \[(?P<title>[^\]]+)\]\([^)]+\): (?P<summary>.*(?:\n  .*)*)", re.MULTILINE)


@dataclass(frozen=True)
class Entry:
    title: str
    path: str
    summary: str


@dataclass(frozen=True)
class Contents:
    # The home page's first paragraph.
    summary: str
    groups: dict[str, list[Entry]]

    @classmethod
    def read(cls) -> "Contents":
        introduction, *sections = (ROOT / HOME).read_text().split("\n## ")
        groups = {
            section.partition("\n")[0]: [_entry(item) for item in _ITEM.finditer(section)]
            for section in sections
        }
        return cls(_one_line(introduction.split("\n\n")[1]), groups)

    def paths(self) -> list[str]:
        return [entry.path for entries in self.groups.values() for entry in entries]


def _entry(item: re.Match[str]) -> Entry:
    return Entry(item["title"], next(links(HOME, item[0])).path, _one_line(item["summary"]))


def _one_line(text: str) -> str:
    return " ".join(text.split())
