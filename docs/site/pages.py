"""Reads the links and the heading anchors of a Markdown page, by GitHub's rules."""

import posixpath
import re
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parents[2]

FENCE = re.compile(
    r"^(?P<indent> *)(?P<ticks>`{3,})(?P<language>\w*)[^`\n]*\n.*?^ *(?P=ticks)`* *$",
    re.DOTALL | re.MULTILINE,
)
_COMMENT = re.compile(r"^ *<!--.*?-->", re.DOTALL | re.MULTILINE)
_CODE_SPAN = re.compile(r"(?<![`\\])(`+)(?!`)((?:[^\n]|\n(?!\n))+?)(?<!`)\1(?!`)")
_TARGET = re.compile(r"\]\(([^()\s]+)(?: \"[^\"]*\")?\)|^\[[^\]\n]+\]: +(\S+)$", re.MULTILINE)
_HEADING = re.compile(r"^#{1,6} +(.+?) *$", re.MULTILINE)
_SCHEME = re.compile(r"[a-z][a-z0-9+.-]*:|//")


@dataclass(frozen=True)
class Link:
    """A relative link. `path` is from the repository's root, and `span` locates `written`."""

    written: str
    path: str
    anchor: str
    line: int
    span: tuple[int, int]


@dataclass(frozen=True)
class Heading:
    anchor: str
    end: int


def repository_files(*patterns: str) -> list[str]:
    """Lists the files that git tracks or does not ignore, so that a new page counts at once."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", *patterns]
    listed = subprocess.check_output(command, cwd=ROOT, text=True).split("\0")
    return sorted({path for path in listed if (ROOT / path).is_file()})


def _blank(pattern: re.Pattern[str], text: str) -> str:
    """Overwrites each match with spaces, which keeps all offsets and line numbers."""
    return pattern.sub(lambda match: re.sub(r"[^\n]", " ", match[0]), text)


def _prose(text: str) -> str:
    return _blank(_COMMENT, _blank(FENCE, text))


def links(page: str, text: str) -> Iterator[Link]:
    for match in _TARGET.finditer(_blank(_CODE_SPAN, _prose(text))):
        group = 1 if match[1] else 2
        written = match[group]
        if _SCHEME.match(written):
            continue

        file, _, anchor = unquote(written).partition("#")
        path = posixpath.normpath(posixpath.join(posixpath.dirname(page), file)) if file else page
        line = text.count("\n", 0, match.start()) + 1
        yield Link(written, path, anchor, line, match.span(group))


def replace_links(page: str, text: str, target_of: Callable[[Link], str]) -> str:
    for link in reversed(list(links(page, text))):
        start, end = link.span
        text = text[:start] + target_of(link) + text[end:]
    return text


def slug(title: str) -> str:
    without_targets = re.sub(r"\]\([^)]*\)", "", title)
    return re.sub(r"[^\w\- ]", "", without_targets.lower()).replace(" ", "-")


def headings(text: str) -> Iterator[Heading]:
    taken: set[str] = set()
    for match in _HEADING.finditer(_prose(text)):
        anchor = base = slug(match[1])
        repeats = 0
        while anchor in taken:
            repeats += 1
            anchor = f"{base}-{repeats}"

        taken.add(anchor)
        yield Heading(anchor, match.end())
