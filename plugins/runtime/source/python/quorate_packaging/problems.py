"""What the user is told."""

import sys


class Problem(Exception):
    """The worker cannot be deployed. The message names the place and the way out."""


def warn(message: str) -> None:
    print(f"warning: {message}", file=sys.stderr)


def notice(message: str) -> None:
    """Explains a wait."""
    print(message, file=sys.stderr, flush=True)
