"""Runs `quorate dev` with one node, for the checks that need no failover."""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


def compile_cache() -> Path:
    """The cache of `quorate plugin run`. With it, an interpreter is not compiled in every run."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "quorate/compiled")


@contextmanager
def one_node(quorate: str, home: Path, hosts: list[str]) -> Iterator[tuple[str, str]]:
    """Yields the URL and the token of the cluster in `home`, whose agents may reach `hosts`."""
    env = {name: it for name, it in os.environ.items() if not name.startswith("QUORATE_")}
    env |= dict.fromkeys(["HOME", "XDG_STATE_HOME", "XDG_CONFIG_HOME"], str(home))
    line = [quorate, "dev", "--nodes", "1", "--data", str(home / "data"), "--output", "json"]
    line += [f"--http={host}" for host in hosts]
    with subprocess.Popen(line, env=env, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as node:
        try:
            assert node.stdout
            started = json.loads(node.stdout.readline())
            yield started["urls"][0], started["token"]
        finally:
            node.terminate()


@contextmanager
def hosting_node(quorate: str, home: Path, hosts: list[str]) -> Iterator[tuple[str, str]]:
    """Like `one_node`, with the `compile_cache`."""
    # `quorate dev` takes only an empty folder, or one that it has filled.
    with one_node(quorate, home, hosts):
        pass
    shutil.rmtree(home / "data/compiled", ignore_errors=True)
    compile_cache().mkdir(mode=0o700, parents=True, exist_ok=True)
    (home / "data/compiled").symlink_to(compile_cache())

    with one_node(quorate, home, hosts) as node:
        yield node
