"""Checks that the subcommands and flags of every `quorate` command exist, also where it cannot run."""

import itertools
import os
import re
import shlex
import subprocess
import tempfile
from collections.abc import Iterator

from pages import Page

_UNKNOWN = re.compile(r"error: (unexpected argument|unrecognized subcommand) '[^']*'")
_STARTS_COMMAND = {"|", "&&", ";", "(", "sudo", "do", "then", "until"}


def commands(script: str) -> Iterator[list[str]]:
    for line in script.replace("\\\n", " ").splitlines():
        lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        try:
            words = [";", *lexer]
        except ValueError:
            continue  # a quote that ends on a later line

        for index in range(1, len(words)):
            if words[index] == "quorate" and words[index - 1] in _STARTS_COMMAND:
                own = list(itertools.takewhile(_is_own_argument, words[index + 1 :]))
                # The digit of `2>` is no argument.
                yield own[:-1] if "2>" in line and own[-1:] == ["2"] else own


def _is_own_argument(word: str) -> bool:
    return word != "--" and not re.fullmatch(r"[|&;<>()]+", word)


def _errors_of_help(arguments: list[str]) -> str:
    """Arguments are read from the left, and `--help` then keeps the command from running."""
    with tempfile.TemporaryDirectory() as home:
        # If a flag takes `--help` as its value, the command finds no cluster.
        env = {"PATH": os.environ["PATH"], "HOME": home}
        line = ["quorate", *arguments, "--help"]
        ended = subprocess.run(
            line, cwd=home, env=env, capture_output=True, text=True, check=False, timeout=60
        )
    return ended.stderr


def unknown_arguments(page: Page) -> Iterator[str]:
    for block in page.blocks:
        for arguments in commands(block.code) if block.language == "sh" else []:
            if found := _UNKNOWN.search(_errors_of_help(arguments)):
                yield f"{block.place}: {found[0]} in `quorate {shlex.join(arguments)}`"
