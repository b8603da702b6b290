"""Generates the tables of docs/reference/sandbox-packages.md, one for each language."""

import re

from cases import HERE, Case
from verdicts import Kind, Verdict

PAGE = HERE.parents[1] / "docs/reference/sandbox-packages.md"


def with_table(page: str, language: str, verdicts: dict[Case, Verdict]) -> str:
    """Returns the page with the language's table replaced."""
    rows = ["| Package | Version | What the check does | Result |", "|---|---|---|---|"]
    for case, verdict in verdicts.items():
        package = case.program.package
        if not package:
            continue

        if verdict.kind is Kind.SAME:
            result = "Works"
        elif verdict.kind is Kind.REFUSED and case.allowed_refusal:
            result = f"Refused. {case.allowed_refusal.reason}"
        else:
            result = "Fails"
        rows.append(f"| `{package.name}` | {package.version} | {package.job} | {result} |")

    start = f"<!-- generated: {language} -->\n"
    end = "<!-- end of generated -->"
    table = re.search(f"{start}(.*?){end}", page, re.DOTALL)
    assert table, f"{PAGE} has no table for {language}"
    return page[: table.start(1)] + "\n" + "\n".join(rows) + "\n\n" + page[table.end(1) :]
