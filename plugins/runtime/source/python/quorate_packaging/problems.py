"""What the user is told."""

import sys

RUN_OUTSIDE = "run this worker outside the sandbox, with `python`"


class Problem(Exception):
    """The worker cannot be deployed. The message names the place and the way out."""


def warn(message: str) -> None:
    print(f"warning: {message}", file=sys.stderr)
