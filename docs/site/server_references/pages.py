"""Markdown helpers, and access to the Rust sources."""

import re
import textwrap
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]


class SourceError(Exception):
    """A page cannot be generated from its source."""


def rust_sources(folder: str) -> Iterator[tuple[Path, str]]:
    """Yields the files below `folder`, without their tests."""
    for path in sorted((ROOT / folder).rglob("*.rs")):
        parts = path.relative_to(ROOT).parts
        if "src" in parts and "tests" not in parts and path.name != "tests.rs":
            yield path, path.read_text().partition("#[cfg(test)]\nmod tests {")[0]


def paragraph(text: str) -> str:
    # NUL stands in for the spaces of code and links, which stay on one line.
    text = re.sub(r"`[^`]*`|\[[^\]]*\]\(", lambda found: found[0].replace(" ", "\0"), text)
    wrapped = textwrap.fill(text, 110, break_long_words=False, break_on_hyphens=False)
    return wrapped.replace("\0", " ")


def code_list(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def alternatives(choices: Sequence[str]) -> str:
    *others, last = choices
    return f"{', '.join(others)} or {last}" if others else last


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        return "| " + " | ".join(cell.replace("|", r"\|") for cell in cells) + " |"

    return "\n".join([line(header), "|---" * len(header) + "|", *map(line, rows)])


def document(title: str, source: str, blocks: Iterable[str]) -> str:
    notice = f"<!-- Generated from {source}. To update: docs/site/references -->"
    return "\n\n".join([f"# {title}", notice, *blocks]) + "\n"


def anchor(heading: str) -> str:
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def check_headings(name: str, text: str) -> None:
    anchors = Counter(anchor(heading) for heading in re.findall(r"(?m)^#+ (.*)", text))
    repeated = [found for found, count in anchors.items() if count > 1]
    if repeated:
        raise SourceError(f"{name} would have several headings with the anchors {repeated}")
