"""Prints a line for each cluster that the tests start, until it is stopped.

Usage: count_clusters.py FOLDER

Tests in three languages start nodes in many ways, so this watches from outside. A node is a process
of a binary in FOLDER that has a lock file open. The nodes in one temporary directory are a cluster.
"""

import os
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

# A node takes longer than this to become ready.
POLL_SECONDS = 0.1


def directory_of(process: Path) -> str | None:
    """Returns the temporary directory in which a process has a lock file open."""
    root = Path(tempfile.gettempdir()).resolve()
    for descriptor in (process / "fd").iterdir():
        file = descriptor.readlink()
        if file.name == "lock" and file.is_relative_to(root):
            return file.relative_to(root).parts[0]
    return None


def main(binaries: Path) -> None:
    clusters: set[str] = set()
    known: set[str] = set()
    previous: set[str] = set()
    while True:
        running = set(filter(str.isdigit, os.listdir("/proc")))
        known &= running

        for pid in running - known:
            process = Path("/proc", pid)
            is_ours = False
            # The process can exit or close a file at any time.
            with suppress(OSError):
                is_ours = (process / "exe").readlink().parent == binaries
                if is_ours and (directory := directory_of(process)):
                    known.add(pid)
                    if directory not in clusters:
                        clusters.add(directory)
                        print(directory, flush=True)

            # A new process may not have called exec yet, so it gets a second look.
            if not is_ours and pid in previous:
                known.add(pid)

        previous = running
        time.sleep(POLL_SECONDS)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
