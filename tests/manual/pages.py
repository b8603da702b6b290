"""Reads the code blocks of the manual.

In the guides and the start pages, every `python`, `ts` and `sh` block runs, in order. A block with
`title="NAME"` is first saved under that name, whatever its language. A comment on the line before a
block changes that, and `skip` also exempts a `rust` block from the check in rust.py:

    <!-- test: file -->            Only save the block.
    <!-- test: skip REASON -->     Do not run it. The reason names the test that does, if there is one.

A comment anywhere on a page applies to all of it:

    <!-- page test: dev FLAGS -->  The flags for `quorate dev`. The default is `--nodes 1`.
    <!-- page test: soak -->       The page needs large downloads, so it runs only with `--soak`.
    <!-- page test: skip REASON -->
"""

import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"
RUN_FOLDERS = ("guides", "start")

_BLOCK = re.compile(
    r"(?:<!-- test: (?P<mark>[^\n]*?) -->\n+)?"
    r'^(?P<indent> *)```(?P<language>\w*)(?: title="(?P<title>[^"]+)")?\n'
    r"(?P<code>.*?)^(?P=indent)```",
    re.DOTALL | re.MULTILINE,
)
_PAGE_MARK = re.compile(r"<!-- page test: (\w+) ?(.*?) -->")


@dataclass(frozen=True)
class Block:
    place: str
    language: str
    title: str | None
    code: str
    mark: str | None


@dataclass(frozen=True)
class Page:
    name: str
    blocks: list[Block]
    marks: dict[str, str]

    @classmethod
    def read(cls, name: str) -> "Page":
        text = (DOCS / f"{name}.md").read_text()

        blocks = []
        for found in _BLOCK.finditer(text):
            line = text.count("\n", 0, found.start("code"))
            place = f"docs/{name}.md:{line}"
            mark = found["mark"]
            if mark is not None and not re.fullmatch(r"file|skip .+", mark):
                raise ValueError(f"{place}: write `file`, or `skip` with a reason")

            code = textwrap.dedent(found["code"])
            blocks.append(Block(place, found["language"], found["title"], code, mark))

        marks = dict(_PAGE_MARK.findall(text))
        if not marks.keys() <= {"dev", "soak", "skip"} or marks.get("skip") == "":
            raise ValueError(f"docs/{name}.md: write `dev`, `soak`, or `skip` with a reason")
        return cls(name, blocks, marks)

    def languages(self) -> list[str]:
        """The page runs once for each client language that it shows, with its shell blocks."""
        if not self.name.startswith(RUN_FOLDERS) or "skip" in self.marks:
            return []

        shown = {block.language for block in self.blocks if block.mark is None}
        return sorted(shown & {"python", "ts"} or shown & {"sh"})


def all_names() -> list[str]:
    return sorted(str(path.relative_to(DOCS).with_suffix("")) for path in DOCS.rglob("*.md"))
