"""Translates GitHub's Markdown into that of the site's generator, Python-Markdown."""

import re
import textwrap
from itertools import pairwise

from pages import FENCE, headings

_TEST_COMMENT = re.compile(r"^ *<!-- (?:page )?test: .*?-->\n", re.MULTILINE)
_LIST_MARKER = re.compile(r"(?:[-*]|\d+\.) +")


def without_test_comments(text: str) -> str:
    return _TEST_COMMENT.sub("", text).lstrip("\n")


def translate(text: str) -> str:
    return _with_tabs(_with_wide_lists(_with_plain_pipes(_with_anchors(text))))


def _with_anchors(text: str) -> str:
    for heading in reversed(list(headings(text))):
        text = f"{text[: heading.end]} {{#{heading.anchor}}}{text[heading.end :]}"
    return text


def _with_plain_pipes(text: str) -> str:
    """GitHub needs `\\|` in a table's code, where Python-Markdown would show the backslash."""

    def in_row(row: re.Match[str]) -> str:
        return re.sub(r"`[^`]*`", lambda code: code[0].replace("\\|", "|"), row[0])

    return re.sub(r"^\|.*\|$", in_row, text, flags=re.MULTILINE)


def _with_wide_lists(text: str) -> str:
    """Python-Markdown needs four spaces for each level of a list, and a blank line before a list."""
    lines: list[str] = []
    # The column at which the content of each open list item starts.
    columns: list[int] = []
    # Each chunk is a line, or a whole fenced block.
    for match in re.finditer(f"{FENCE.pattern}|^[^\n]*$", text, FENCE.flags):
        chunk = match[0]
        if not chunk.strip():
            lines.append("")
            continue

        indent = len(chunk) - len(chunk.lstrip(" "))
        marker = _LIST_MARKER.match(chunk, indent)
        # Only the number 1 starts a list in a paragraph, whose lines may begin with "403. ".
        if not columns and lines and lines[-1] and not re.match(r" *(?:[-*]|1\.) ", chunk):
            marker = None
        while columns and indent < columns[-1]:
            columns.pop()

        # An item also needs the blank line after an earlier item's second paragraph or block.
        if marker and _needs_blank_line(lines, len(columns)):
            lines.append("")

        if columns or marker:
            is_indented_code = columns and not marker and indent >= columns[-1] + 4
            depth = len(columns) + (1 if is_indented_code else 0)
            chunk = textwrap.indent(textwrap.dedent(chunk), "    " * depth)
        lines.append(chunk)
        if marker:
            columns.append(marker.end())
    return "\n".join(lines)


def _needs_blank_line(lines: list[str], depth: int) -> bool:
    """Whether the lines end with a paragraph that does not start with an item of this list."""
    first = ""
    for line in reversed(lines):
        if not line:
            break
        first = line

    indent = len(first) - len(first.lstrip(" "))
    return bool(first) and not (indent <= 4 * depth and _LIST_MARKER.match(first, indent))


def _with_tabs(text: str) -> str:
    fences = list(FENCE.finditer(text))
    pairs = [
        (first, second)
        for first, second in pairwise(fences)
        if (first["language"], second["language"]) == ("python", "ts")
        and first["indent"] == second["indent"]
        and not text[first.end() : second.start()].strip()
    ]

    for python, typescript in reversed(pairs):
        # `===!` starts a new set of tabs, even directly after another set.
        tabs = _tab('===! "Python"', python) + _tab('=== "TypeScript"', typescript)
        text = text[: python.start()] + tabs + text[typescript.end() :]
    return text


def _tab(header: str, fence: re.Match[str]) -> str:
    return f"\n{fence['indent']}{header}\n\n{textwrap.indent(fence[0], '    ')}\n"
