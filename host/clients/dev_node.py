"""Runs `quorate dev` with one node, for the checks that need no failover."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path


def _cache_home() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")


def compile_cache() -> Path:
    """The cache of `quorate plugin run`. With it, an interpreter is not compiled in every run."""
    return _cache_home() / "quorate/compiled"


@contextmanager
def one_node(
    quorate: str, home: Path, hosts: list[str], cache_home: Path | None = None
) -> Iterator[tuple[str, str]]:
    """Yields the URL and the token of the cluster in `home`, whose agents may reach `hosts`."""
    env = {name: it for name, it in os.environ.items() if not name.startswith("QUORATE_")}
    env |= dict.fromkeys(["HOME", "XDG_STATE_HOME", "XDG_CONFIG_HOME"], str(home))
    env["XDG_CACHE_HOME"] = str(cache_home or home)
    line = [quorate, "dev", "--nodes", "1", "--data", str(home / "data"), "--output", "json"]
    line += [f"--http={host}" for host in hosts]
    with subprocess.Popen(line, env=env, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as node:
        try:
            assert node.stdout
            started = json.loads(node.stdout.readline())
            yield started["urls"][0], started["token"]
        finally:
            node.terminate()


def hosting_node(
    quorate: str, home: Path, hosts: list[str]
) -> AbstractContextManager[tuple[str, str]]:
    """Like `one_node`, with the `compile_cache`."""
    return one_node(quorate, home, hosts, _cache_home())
