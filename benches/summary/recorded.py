"""Reads the sections that benches/run writes between `<!-- NAME -->` and `<!-- /NAME -->`.

A section holds Markdown tables, and ends with its conditions: a line that starts with "Measured",
and any notes after it. An absent or empty section, an absent row and a `-` cell are not recorded,
and read as `None`. Anything else that cannot be read raises `FormatError`.
"""

import re
from dataclasses import dataclass
from typing import NamedTuple

NUMBER = r"\d[\d,]*(?:\.\d+)?"


class FormatError(Exception):
    """A page does not have the expected form."""


class Figure(NamedTuple):
    """A number, with its text so that it is never rounded again."""

    text: str
    value: float

    @classmethod
    def parse(cls, text: str) -> "Figure":
        return cls(text, float(text.replace(",", "")))


@dataclass
class Row:
    section: str
    cells: dict[str, str]

    def cell(self, column: str) -> str:
        if column not in self.cells:
            raise FormatError(f"section `{self.section}` has no column `{column}`")
        return self.cells[column]

    def figures(self, column: str, form: str) -> list[Figure]:
        """Reads a cell of the given form, in which each N is a number. A `-` gives no figures."""
        cell = self.cell(column)
        if cell == "-":
            return []
        match = re.fullmatch(re.escape(form).replace("N", f"({NUMBER})"), cell)
        if not match:
            raise FormatError(
                f"section `{self.section}`, row `{self.name}`, column `{column}`: "
                f"expected `{form}`, where N is a number, but found `{cell}`"
            )
        return [Figure.parse(text) for text in match.groups()]

    def figure(self, column: str) -> Figure | None:
        return next(iter(self.figures(column, "N")), None)

    @property
    def name(self) -> str:
        return next(iter(self.cells.values()))


@dataclass
class Table:
    rows: list[Row]

    def row(self, *key: str) -> Row | None:
        """Finds the first row whose leading cells equal `key`."""
        return next(
            (row for row in self.rows if tuple(row.cells.values())[: len(key)] == key), None
        )

    def figure(self, key: str, column: str) -> Figure | None:
        row = self.row(key)
        return row.figure(column) if row else None

    def after(self, *key: str) -> "Table":
        """Returns the rows below the row with this key."""
        row = self.row(*key)
        return Table(self.rows[self.rows.index(row) + 1 :] if row else [])


def split_at_markers(page: str, name: str) -> tuple[str, str, str] | None:
    """Cuts a page just inside the two markers. Returns `None` if it has neither."""
    opening, closing = f"<!-- {name} -->\n", f"<!-- /{name} -->"
    if opening not in page and closing not in page:
        return None
    start, end = page.find(opening) + len(opening), page.find(closing)
    if page.count(opening) != 1 or page.count(closing) != 1 or end < start:
        raise FormatError(f"expected one `{opening.strip()}` line, followed by one `{closing}`")
    return page[:start], page[start:end], page[end:]


class Results:
    """The text of RESULTS.md."""

    def __init__(self, page: str) -> None:
        self._page = page

    def table(self, section: str, first_column: str) -> Table:
        """Reads the section's table whose first column has this header."""
        text = self._section(section)
        if not text:
            return Table([])
        lines = [line for line in text.splitlines() if line.startswith("|")]
        header: list[str] = []
        rows = []
        for line, following in zip(lines, [*lines[1:], ""], strict=False):
            cells = [cell.strip() for cell in line.strip().strip("|").split("|")]
            if _is_rule(following):
                header = cells
            elif not _is_rule(line) and header[:1] == [first_column]:
                if len(cells) != len(header):
                    raise FormatError(
                        f"section `{section}`: expected {len(header)} cells in {line}"
                    )
                rows.append(Row(section, dict(zip(header, cells, strict=True))))
        if not rows:
            raise FormatError(f"section `{section}` has no rows under a header `{first_column}`")
        return Table(rows)

    def conditions(self, section: str) -> list[str]:
        """Returns the paragraphs that say where and at which commit the section was measured."""
        text = self._section(section)
        if not text:
            return []
        match = re.search(r"^Measured .*", text, flags=re.MULTILINE | re.DOTALL)
        if not match:
            raise FormatError(f"section `{section}` has no line that starts with `Measured`")
        return [" ".join(paragraph.split()) for paragraph in match[0].split("\n\n")]

    def _section(self, name: str) -> str:
        parts = split_at_markers(self._page, name)
        return parts[1].strip() if parts else ""


def _is_rule(line: str) -> bool:
    return re.fullmatch(r"(\|\s*:?-{2,}:?\s*)+\|\s*", line) is not None
