"""A child process, which the sandbox must refuse by name."""

import subprocess

from programs.observe import Given, Values


def subprocess_output(given: Given) -> Values:
    yield subprocess.check_output(["/bin/echo", "hello"])
