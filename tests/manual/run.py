"""Runs the manual's pages, a few at a time. tests/manual/check installs what they need."""

import argparse
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from commands import unknown_arguments
from pages import Page, all_names
from reader import Failure, Reader
from rust import uncompiled_blocks

# A page waits for about half of its time.
PAGES_AT_ONCE = 3
# The pages whose blocks run with --sample.
SAMPLE = ("guides/agents", "guides/sessions", "guides/workflows")


def check(page: Page, node_modules: Path, runs_blocks: bool) -> bool:
    started = time.monotonic()
    problems = [*unknown_arguments(page), *uncompiled_blocks(page)]

    languages = page.languages() if runs_blocks else []
    for language in languages:
        try:
            with ExitStack() as stack:
                Reader(page, node_modules, stack).follow(language)
        except Failure as failure:
            problems.append(f"in {language}: {failure}")

    if problems or languages:
        verdict = "FAILED" if problems else "ok"
        summary = (
            f"{verdict:6} {page.name} {' '.join(languages)} {time.monotonic() - started:.0f} s"
        )
        print("\n".join([summary, *problems]), flush=True)
    return not problems


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/manual/check")
    parser.add_argument("--node-modules", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--soak", action="store_true", help="also run pages with large downloads")
    parser.add_argument("--sample", action="store_true", help="run the blocks of only a few pages")
    parser.add_argument("pages", nargs="*", default=all_names())
    options = parser.parse_args()

    def check_named(name: str) -> bool:
        page = Page.read(name)
        is_selected = name in SAMPLE or not options.sample
        is_affordable = options.soak or "soak" not in page.marks
        return check(page, options.node_modules, is_selected and is_affordable)

    with ThreadPoolExecutor(PAGES_AT_ONCE) as pool:
        failed = list(pool.map(check_named, options.pages)).count(False)
    print(f"{failed} of {len(options.pages)} pages failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
