#!/usr/bin/env python3
"""Draws peers.svg from the tables in docs/internals. benches/run calls this script."""

import math
import re
from collections.abc import Iterator
from html import escape
from pathlib import Path
from typing import NamedTuple

DOCS = Path(__file__).resolve().parent.parent / "docs/internals"
WIDTH, ROW_HEIGHT, TOP = 800, 24, 56
# The bars lie between these horizontal positions, on a logarithmic scale.
LEFT, RIGHT = 380, 750
STYLE = """
text { font: 13px sans-serif; fill: #1f2328 }
.title, .peer { font-weight: bold }
.background { fill: #fff } .grid { stroke: #d1d9e0 } .parity { stroke: #1f2328 }
.faster { fill: #0969da } .slower { fill: #bc4c00 }
@media (prefers-color-scheme: dark) {
  text { fill: #f0f6fc } .background { fill: #0d1117 }
  .grid { stroke: #3d444d } .parity { stroke: #f0f6fc }
  .faster { fill: #4493f8 } .slower { fill: #db6d28 }
}
"""
NATS_WORKLOADS = {
    "calls": "Calls over HTTP",
    "pipelined": "Calls, pipelined",
    "tasks": "Tasks, one at a time",
    "batches": "Tasks in batches of 64",
}


class Bar(NamedTuple):
    peer: str
    workload: str
    ratio: float


class Section:
    """The table rows between the markers of one benchmark."""

    def __init__(self, page: str, name: str) -> None:
        text = page.split(f"<!-- {name} -->")[1].split(f"<!-- /{name} -->")[0]
        lines = [line for line in text.splitlines() if line.startswith("|")]
        self.name = name
        self.rows = [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]

    def number(self, key: list[str], column: str | int) -> float:
        """Reads the first row whose cells start with `key`. A named column is in the first table."""
        index = self.rows[0].index(column) if isinstance(column, str) else column
        for row in self.rows:
            if all(cell.startswith(start) for cell, start in zip(row, key, strict=False)):
                return float(re.split(r"\s", row[index])[0].replace(",", ""))
        raise SystemExit(f"the table `{self.name}` has no row {key}")


def bars(page: str) -> Iterator[Bar]:
    nats, swarms = Section(page, "nats"), Section(page, "swarms")
    for workload, label in NATS_WORKLOADS.items():
        if any(row[0] == workload for row in nats.rows):
            yield Bar("NATS", label, nats.number([workload, "Quorate"], "× NATS"))
    for members in ("external", "hosted"):
        for window in (1, 128):
            ratio = swarms.number([f"{members} members: × NATS, window {window}"], "value or p50")
            yield Bar("NATS", f"Broadcast to {members} members, window {window}", ratio)

    etcd = Section(page, "etcd")
    for label, ours, theirs, clients in (
        ("Puts, 1 client", "Quorate, stream", "etcd", "1"),
        ("Puts, 64 clients", "Quorate, stream", "etcd", "64"),
        ("Puts over HTTP, 64 clients", "Quorate, HTTP", "etcd", "64"),
        ("Puts in batches of 64, 64 clients", "Quorate, batches", "etcd, transactions", "64"),
    ):
        yield Bar("etcd", label, etcd.number([ours], clients) / etcd.number([theirs], clients))


def draw(rows: list[Bar]) -> Iterator[str]:
    exponents = [0.0, *(math.log2(bar.ratio) for bar in rows)]
    low, high = math.floor(min(exponents)), math.ceil(max(exponents))
    bottom = TOP + ROW_HEIGHT * len(rows)

    def position(ratio: float) -> int:
        return round(LEFT + (RIGHT - LEFT) * (math.log2(ratio) - low) / (high - low))

    def text(x: int, y: int, content: str, attributes: str = "") -> str:
        return f'<text x="{x}" y="{y}" {attributes}>{escape(content)}</text>'

    title = "Quorate's speed divided by the peer's (logarithmic; above 1, Quorate is faster)"
    yield f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {bottom + 12}" role="img">'
    yield f"<title>{title}</title><style>{STYLE}</style>"
    yield '<rect class="background" width="100%" height="100%"/>'
    yield text(12, 22, title, 'class="title"')
    for exponent in range(low, high + 1):
        x, kind = position(2.0**exponent), "grid" if exponent else "parity"
        yield f'<path class="{kind}" d="M{x} {TOP - 4}V{bottom}"/>'
        tick = f"1/{2**-exponent}" if exponent < 0 else f"{2**exponent}"
        yield text(x, TOP - 10, tick, 'text-anchor="middle"')
    for index, bar in enumerate(rows):
        y = TOP + ROW_HEIGHT * index
        if index == 0 or rows[index - 1].peer != bar.peer:
            yield f'<path class="grid" d="M12 {y}H{WIDTH - 12}"/>'
            yield text(12, y + 17, bar.peer, 'class="peer"')
        start, end = sorted((position(1), position(bar.ratio)))
        kind = "faster" if bar.ratio >= 1 else "slower"
        yield text(84, y + 17, bar.workload)
        yield f'<rect class="{kind}" x="{start}" y="{y + 5}" width="{end - start}" height="14"/>'
        yield text(end + 5, y + 17, f"{bar.ratio:.2f} ×")
    yield "</svg>\n"


if __name__ == "__main__":
    pages = [page.read_text(encoding="utf-8") for page in sorted(DOCS.glob("benchmarks-*.md"))]
    measured = list(bars("".join(pages)))
    (DOCS / "peers.svg").write_text("\n".join(draw(measured)), encoding="utf-8")
