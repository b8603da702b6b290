"""Draws horizontal bar charts.

A chart paints its own background, so it stays legible where the page's theme differs from the
system's.
"""

import math
from collections.abc import Mapping, Sequence
from html import escape
from typing import NamedTuple

from summary.recorded import Figure

WIDTH, MARGIN = 640, 12
# The longest bar ends here, which leaves space for its value.
RIGHT = 576
# Benchmarks print ratios with two decimals, and 0.00 has no logarithm.
RATIO_MIN = 0.005
STYLE = """
text { font: 13px sans-serif; fill: #1f2328 } .bold { font-weight: bold }
.background { fill: #fff } .grid { stroke: #d1d9e0 } .parity { stroke: #1f2328 }
.value { stroke: #fff; stroke-width: 4px; paint-order: stroke }
.blue { fill: #0969da } .pale { fill: #80ccff } .orange { fill: #bc4c00 } .grey { fill: #818b98 }
@media (prefers-color-scheme: dark) {
  text { fill: #f0f6fc } .background { fill: #0d1117 } .value { stroke: #0d1117 }
  .grid { stroke: #3d444d } .parity { stroke: #f0f6fc }
  .blue { fill: #4493f8 } .pale { fill: #a5d6ff } .orange { fill: #db6d28 }
}
"""


class Ratio(NamedTuple):
    group: str
    label: str
    figure: Figure


def ratio_chart(title: str, bars: Sequence[Ratio]) -> str:
    """Draws each ratio as a bar that starts at 1, on a logarithmic scale."""
    left, top, row_height = 330, 52, 21
    exponents = [math.log2(max(bar.figure.value, RATIO_MIN)) for bar in bars]
    low, high = math.floor(min(-1, *exponents)), math.ceil(max(1, *exponents))
    bottom = top + row_height * len(bars)

    def position(exponent: float) -> int:
        return round(left + (RIGHT - left) * (exponent - low) / (high - low))

    shapes = []
    step = math.ceil((high - low) / 6)
    for exponent in range(low, high + 1):
        if exponent % step == 0:
            x, tick = position(exponent), f"1/{2**-exponent}" if exponent < 0 else f"{2**exponent}"
            kind = "grid" if exponent else "parity"
            shapes.append(f'<path class="{kind}" d="M{x} {top - 4}V{bottom}"/>')
            shapes.append(_text(x, top - 9, tick, 'text-anchor="middle"'))
    for index, (bar, power) in enumerate(zip(bars, exponents, strict=True)):
        y = top + row_height * index
        if index == 0 or bars[index - 1].group != bar.group:
            shapes.append(f'<path class="grid" d="M{MARGIN} {y}H{WIDTH - MARGIN}"/>')
            shapes.append(_text(MARGIN, y + 15, bar.group, 'class="bold"'))
        start, end = sorted((position(0), position(power)))
        shapes.append(_text(88, y + 15, bar.label))
        shapes.append(_bar(start, y + 4, end - start, "orange" if power < 0 else "blue"))
        shapes.append(_text(end + 5, y + 15, f"{bar.figure.text} ×", 'class="value"'))
    return _document(title, bottom, shapes)


def grouped_chart(
    title: str, colours: Mapping[str, str], groups: Mapping[str, Mapping[str, Figure]]
) -> str:
    """Draws a bar for each series of each group, on one linear scale from zero.

    `colours` gives each series a class of `STYLE`.
    """
    left, y = 150, 56
    largest = max(figure.value for bars in groups.values() for figure in bars.values()) or 1
    shapes = []
    shown = [series for series in colours if any(series in bars for bars in groups.values())]
    for index, series in enumerate(shown):
        x = left + 150 * index
        shapes += [_bar(x, 32, 13, colours[series]), _text(x + 18, 43, series)]
    for label, bars in groups.items():
        shapes.append(_text(MARGIN, y + 15 * len(bars) // 2 + 4, label))
        for series, figure in bars.items():
            width = round((RIGHT - left) * figure.value / largest)
            shapes.append(_bar(left, y, width, colours[series]))
            shapes.append(_text(left + width + 5, y + 11, figure.text))
            y += 15
        y += 8
    return _document(title, y - 8, shapes)


def _bar(x: int, y: int, width: int, colour: str) -> str:
    return f'<rect class="{colour}" x="{x}" y="{y}" width="{max(width, 1)}" height="13"/>'


def _text(x: int, y: int, content: str, *attributes: str) -> str:
    opening = " ".join([f'text x="{x}" y="{y}"', *attributes])
    return f"<{opening}>{escape(content)}</text>"


def _document(title: str, bottom: int, shapes: Sequence[str]) -> str:
    height = bottom + MARGIN
    size = f'width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img">',
        f"<title>{escape(title)}</title><style>{STYLE}</style>",
        '<rect class="background" width="100%" height="100%"/>',
        _text(MARGIN, 20, title, 'class="bold"'),
        *shapes,
        "</svg>\n",
    ]
    return "\n".join(lines)
