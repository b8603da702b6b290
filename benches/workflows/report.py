"""Prints results as a Markdown table, or as one JSON object per row, like benches/table.rs."""

import json
from collections.abc import Mapping, Sequence

Cell = str | int | float | None
Row = Mapping[str, Cell]


def print_table(rows: Sequence[Row], as_json: bool) -> None:
    if as_json:
        lines = [json.dumps({"bench": "workflows", **row}, ensure_ascii=False) for row in rows]
    else:
        lines = ["", f"| {' | '.join(rows[0])} |", "|---|" + "---:|" * (len(rows[0]) - 1)]
        lines += [f"| {' | '.join(map(text, row.values()))} |" for row in rows]
    print("\n".join(lines), flush=True)


def text(cell: Cell) -> str:
    if isinstance(cell, float):
        decimals = 3 if cell < 0.1 else 2 if cell < 10 else 1 if cell < 100 else 0
        return f"{cell:,.{decimals}f}"
    if isinstance(cell, int):
        return f"{cell:,}"
    return cell or "-"
