#!/usr/bin/env -S python3 -B
"""Writes the tables and charts of docs/internals/benchmarks.md from benches/RESULTS.md.

benches/run calls this script. It changes no file if either page cannot be parsed.
"""

import textwrap
from collections.abc import Iterable, Sequence
from pathlib import Path

from summary import headlines, svg
from summary.headlines import Comparison
from summary.recorded import FormatError, Results, split_at_markers

ROOT = Path(__file__).resolve().parent.parent
RESULTS = ROOT / "benches/RESULTS.md"
PAGE = ROOT / "docs/internals/benchmarks.md"
LINE_WIDTH = 104

# Each chart's title. The chart is NAME.svg, and is shown between the markers `NAME-chart`.
TITLES = {
    "peers": "Quorate's throughput divided by the peer's (logarithmic; below 1 is slower)",
    "puts": "Durable single puts per second",
    "failover": "Milliseconds without acknowledged writes, default profile",
}


def table(header: Sequence[str], text_columns: int, rows: Iterable[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in (header, *rows)]
    rule = "|" + "---|" * text_columns + "--:|" * (len(header) - text_columns)
    return "\n".join([lines[0], rule, *lines[1:]]) if lines[1:] else ""


def bullets(items: Iterable[str]) -> str:
    return "\n".join(
        textwrap.fill(f"- {item}", LINE_WIDTH, subsequent_indent="  ", break_on_hyphens=False)
        for item in items
    )


def peers_table(comparisons: Sequence[Comparison]) -> str:
    header = ("Workload", "Peer", "Quorate/s", "Peer/s", "× peer", "p50 ms, Quorate/peer")
    rows = []
    for peer, workload, ours, theirs, ratio in comparisons:
        p50 = f"{ours.p50_ms.text}/{theirs.p50_ms.text}" if ours.p50_ms and theirs.p50_ms else "-"
        rows.append((workload, peer, ours.per_second.text, theirs.per_second.text, ratio.text, p50))
    return table(header, 2, rows)


def has_higher_latency(comparison: Comparison) -> bool:
    ours, theirs = comparison.ours.p50_ms, comparison.theirs.p50_ms
    return ours is not None and theirs is not None and ours.value > theirs.value


def workloads(chosen: Sequence[Comparison], among: Sequence[Comparison]) -> str:
    """Names the chosen workloads, or the exceptions if those are fewer."""

    def names(rows: Sequence[Comparison]) -> str:
        return "; ".join(row.workload[0].lower() + row.workload[1:] for row in rows)

    others = [row for row in among if row not in chosen]
    if len(chosen) <= max(len(others), 1):
        return names(chosen)
    return f"every workload except {names(others)}" if others else "every workload"


def slower_list(comparisons: Sequence[Comparison]) -> str:
    """Says in words where Quorate loses, so that the page's own prose need not."""
    items = []
    for peer in dict.fromkeys(comparison.peer for comparison in comparisons):
        rows = [comparison for comparison in comparisons if comparison.peer == peer]
        lower_rate = [row for row in rows if row.ratio.value < 1]
        only_latency = [row for row in rows if row not in lower_rate and has_higher_latency(row)]
        if lower_rate:
            items.append(f"**Quorate is slower than {peer}** in {workloads(lower_rate, rows)}.")
        if only_latency:
            where = workloads(only_latency, rows)
            items.append(f"**Quorate has a higher p50 latency than {peer}** in {where}.")
    return bullets(items)


def node_table(results: Results) -> str:
    rows = [
        (f"Hot swap: {swap.name}, p50/p99", f"{swap.p50_ms.text}/{swap.p99_ms.text} ms")
        for swap in headlines.swaps(results)
    ]
    return table(("Measurement", "Result"), 1, [*rows, *headlines.memory(results)])


def conditions_list(results: Results) -> str:
    """Quotes each distinct paragraph of conditions once, with the sections that have it."""
    sections: dict[str, list[str]] = {}
    for section in headlines.SECTIONS:
        for paragraph in results.conditions(section):
            sections.setdefault(paragraph, []).append(f"`{section}`")
    return bullets(f"{', '.join(names)}: {paragraph}" for paragraph, names in sections.items())


def draw_charts(results: Results, comparisons: Sequence[Comparison]) -> dict[str, str]:
    """Returns the charts that have a recorded figure, by name."""
    charts = {}
    if ratios := [svg.Ratio(row.peer, row.workload, row.ratio) for row in comparisons]:
        charts["peers"] = svg.ratio_chart(TITLES["peers"], ratios)
    puts = {
        f"{clients} client{'' if clients == '1' else 's'}": rates
        for clients, rates in headlines.put_rates(results).items()
        if rates
    }
    if puts:
        colours = dict(zip(headlines.PUT_SERIES, ("blue", "pale", "grey"), strict=True))
        charts["puts"] = svg.grouped_chart(TITLES["puts"], colours, puts)
    gaps = {
        gap.name: {"p50": gap.p50_ms, "p99": gap.p99_ms}
        for gap in headlines.failovers(results, "default")
    }
    if gaps:
        colours = {"p50": "blue", "p99": "pale"}
        charts["failover"] = svg.grouped_chart(TITLES["failover"], colours, gaps)
    return charts


def fill(page: str, blocks: dict[str, str]) -> str:
    for name, text in blocks.items():
        parts = split_at_markers(page, name)
        if not parts:
            raise FormatError(f"the markers `<!-- {name} -->` and `<!-- /{name} -->` are missing")
        page = parts[0] + (f"\n{text}\n\n" if text else "") + parts[2]
    return page


def main() -> None:
    try:
        results = Results(RESULTS.read_text(encoding="utf-8"))
        comparisons = headlines.comparisons(results)
        charts = draw_charts(results, comparisons)
        blocks = {
            "peers-table": peers_table(comparisons),
            "slower": slower_list(comparisons),
            "node-table": node_table(results),
            "conditions": conditions_list(results),
        }
    except FormatError as error:
        raise SystemExit(f"{RESULTS}: {error}; record it again with benches/run") from None
    for name, title in TITLES.items():
        blocks[f"{name}-chart"] = f"![{title}]({name}.svg)" if name in charts else ""
    try:
        page = fill(PAGE.read_text(encoding="utf-8"), blocks)
    except FormatError as error:
        raise SystemExit(f"{PAGE}: {error}") from None
    PAGE.write_text(page, encoding="utf-8")
    for name in TITLES:
        file = PAGE.with_name(f"{name}.svg")
        if name in charts:
            file.write_text(charts[name], encoding="utf-8")
        else:
            file.unlink(missing_ok=True)


if __name__ == "__main__":
    main()
