import importlib.metadata

import markdown

from programs.observe import Given, Values

DOCUMENT = "[TOC]\n\n# Café\n\n| a | b |\n|---|---|\n| *1* | 2 |\n\n```python\nx < 1\n```"


def job(given: Given) -> Values:
    # The package finds its extensions through the entry points in its metadata.
    yield markdown.markdown(DOCUMENT, extensions=["tables", "toc", "fenced_code"])
    yield importlib.metadata.version("markdown")
