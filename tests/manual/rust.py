"""Checks that each `rust` block of the guides and start pages is part of a file that tests compile.

The file supplies the imports and variables that the page leaves out.
"""

from collections.abc import Iterator
from functools import cache

from pages import DOCS, RUN_FOLDERS, Page

_CLIENT_COPIES = "host/clients/rust/tests/manual"
_PLUGIN_COPIES = "plugins/sdk/tests/manual"

# Add a pattern only if a test compiles every file that it matches.
_COMPILED = (
    # `cargo test --workspace`
    f"{_CLIENT_COPIES}/*.rs",
    "plugins/templates/rust/*/src/*.rs",
    "tests/processes/external_workers/manual.rs",
    # `cargo test` in the plugins workspace
    f"{_PLUGIN_COPIES}/*.rs",
    "docs/examples/llm/thrifty.rs",
    "plugins/zone/src/lib.rs",
    # The same, except for the order, which tests/day builds
    "plugins/examples/*/rust/src/*.rs",
    # The soak suite `toolchains`
    "plugins/examples/retrieval/answer/src/lib.rs",
    "tests/processes/cli/plugins/guests/handler/lib.rs",
)


def _normalized(code: str) -> str:
    """Drops indentation and blank lines. The outer newlines make only whole lines match."""
    lines = [line.strip() for line in code.splitlines() if line.strip()]
    return "\n".join(["", *lines, ""])


@cache
def _sources() -> list[str]:
    files = [file for pattern in _COMPILED for file in DOCS.parent.glob(pattern)]
    return [_normalized(file.read_text()) for file in files]


def uncompiled_blocks(page: Page) -> Iterator[str]:
    if not page.name.startswith(RUN_FOLDERS):
        return

    for block in page.blocks:
        is_skipped = block.mark is not None and block.mark.startswith("skip")
        if block.language not in ("rust", "rs") or is_skipped:
            continue

        code = _normalized(block.code)
        if not any(code in source for source in _sources()):
            yield (
                f"{block.place}: no test compiles this block; "
                f"add or update its copy in {_CLIENT_COPIES} or {_PLUGIN_COPIES}"
            )
