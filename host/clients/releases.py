"""Copies of a test worker's code, as a deploy would leave them on another machine.

The test workers name no version, so only an edit of their code makes another one. A copy has its
release's name in place of `FIRST`, which each worker's code contains.
"""

import subprocess
import threading
from functools import cache
from pathlib import Path

# The names have one length, because a binary is edited in place.
FIRST = "release-a"
SECOND = "release-b"
THIRD = "release-c"

# The start of an ELF note with a build id of 20 bytes.
_BUILD_ID = b"\x04\0\0\0\x14\0\0\0\x03\0\0\0GNU\0"
_SOURCES = (".py", ".txt", ".ts", ".js", ".json")

_copying = threading.Lock()


def command_of(release: str, command: list[str], home: Path) -> list[str]:
    """The last word of `command` is the worker's file. The copy is made in `home`."""
    with _copying:
        return [*command[:-1], str(_copy(Path(command[-1]), release, home))]


@cache
def _copy(entry: Path, release: str, home: Path) -> Path:
    folder = home / f"{release}-{entry.name}"
    folder.mkdir()
    if entry.suffix in _SOURCES:
        copy_sources(entry, folder, release)
    else:
        _copy_binary(entry, folder, release)
    return folder / entry.name


def copy_sources(entry: Path, folder: Path, release: str) -> None:
    for path in entry.parent.iterdir():
        if path.name == "node_modules":
            (folder / path.name).symlink_to(path)
        elif path.suffix in _SOURCES:
            (folder / path.name).write_bytes(_edited(path, release))


def _copy_binary(entry: Path, folder: Path, release: str) -> None:
    code = bytearray(_edited(entry, release))
    # A linker would give other code another build id.
    if (note := code.find(_BUILD_ID)) >= 0:
        code[note + len(_BUILD_ID)] ^= ord(release[-1]) ^ ord(FIRST[-1])

    # Another thread's fork may inherit a file that this process writes, which then cannot be run.
    draft = folder / "draft"
    draft.write_bytes(code)
    subprocess.run(["install", draft, folder / entry.name], check=True)


def _edited(path: Path, release: str) -> bytes:
    return path.read_bytes().replace(FIRST.encode(), release.encode())
