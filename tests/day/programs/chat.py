"""Runs the worker of docs/examples/chat, whose refunds then go to the mock bank.

Usage: chat.py SOURCE
"""

import os
import runpy
import sys
import urllib.request


def pay(line: str, flush: bool) -> None:
    """Stands in for `print`, which is all that the example's `refund` does."""
    with urllib.request.urlopen(os.environ["BANK_URL"], line.encode()) as response:
        response.read()


runpy.run_path(sys.argv[1], {"print": pay}, "__main__")
